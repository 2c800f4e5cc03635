// Sends through the caller's database connection, and tells which jobs may still be on their way.
import type * as wire from "./wire.js";

/** An older job that the server does not know counts as gone. */
const AGE_MAX_MS = 24 * 3_600_000;

export const ABSENCE_CAUSES =
  "its transaction is still open or was rolled back, no relay has sent it " +
  "(see `waybill outbox status`), the relay has rejected it (see `waybill outbox rejected`), " +
  "or the server no longer keeps it";

/** A connection to PostgreSQL, such as a client of `pg`. It runs a statement with `$1` to `$4`. */
export interface Transaction {
  query(text: string, values: string[]): PromiseLike<{ rows: unknown[] } | unknown[]>;
}

/** The place of the SQL function, and the namespace of the queues. */
export interface Outbox {
  schema: string;
  namespace: string | undefined;
}

/** Knows the pools of `pg`, pg-promise and TypeORM, which run a statement outside any transaction. */
function isPool(target: object): boolean {
  if ("getRepository" in target) return !("queryRunner" in target && target.queryRunner);
  return "idleCount" in target || "$pool" in target;
}

/** Returns the job's id, which is empty with a unique key. A driver's errors pass. */
export async function sendIn(
  transaction: Transaction,
  { schema, namespace }: Outbox,
  queue: string,
  message: wire.Message,
): Promise<string> {
  if (typeof transaction?.query !== "function" || isPool(transaction)) {
    throw new TypeError("transaction must be the client that has your transaction, and no pool");
  }
  if (!/^[a-z0-9_]{1,63}$/.test(schema)) {
    throw new TypeError("the outbox's schema must be 1 to 63 lower-case letters, digits or _");
  }
  const { tag, body, messageId, once, ...options } = message;
  // A driver would encode the value of a parameter of type json once more.
  const result = await transaction.query(
    `select "${schema}".send($1::text, $2::text, $3::text::json, $4::text::json) as id`,
    [
      namespace ? `${namespace}%${queue}` : queue,
      tag,
      body,
      JSON.stringify(once ? { ...options, messageId } : options),
    ],
  );
  const rows = Array.isArray(result) ? result : result.rows;
  return (rows[0] as { id: string | null }).id ?? "";
}

/** Returns the time in an id that the SQL function has made. */
export function sentAt(id: string): number | undefined {
  const digits = /^[0-9a-f]{20}-tx([0-9a-f]{11})$/.exec(id)?.[1];
  return digits === undefined ? undefined : parseInt(digits, 16);
}

export function isExpected(sentAtMs: number | undefined): boolean {
  return sentAtMs !== undefined && Date.now() - sentAtMs < AGE_MAX_MS;
}
