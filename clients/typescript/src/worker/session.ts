import { hostname } from "node:os";
import { randomId } from "../message.js";
import type { RemoteQueue } from "../remote-queue.js";
import type { SessionEvent } from "./keeper-messages.js";
import type { Drop, Keeper } from "./keeper.js";
import { CLOSE_MS } from "./limits.js";

/** Returns a name that leaves room for a dot and a number of five digits. */
export function newWorkerName(queues: number): string {
  const host = hostname().replace(/[^\w.:-]/g, "-");
  return `${host.slice(0, queues > 1 ? 77 : 80)}@${randomId().slice(-16)}`;
}

/** A worker's proof of life for one queue. While it is open, the server renews the leases. */
export class Session {
  readonly #path: string;
  readonly #drop: Drop;

  constructor(
    keeper: Keeper,
    private readonly queue: RemoteQueue,
    readonly name: string,
    concurrency: number,
    onEvent: (event: SessionEvent) => void,
  ) {
    this.#path = `/groups/${queue.name}/sessions`;
    const body = { session: name, concurrency, forMs: streamMs() };
    const { connection, jobTimeoutMs } = queue;
    this.#drop = keeper.hold(
      { target: connection.target, path: this.#path, body, jobTimeoutMs },
      onEvent,
    );
  }

  /** Releases the unfinished jobs, without using their attempts. */
  async close(): Promise<void> {
    await this.#drop();
    const { connection } = this.queue;
    const options = { method: "DELETE", signal: AbortSignal.timeout(CLOSE_MS) } as const;
    try {
      await connection.repeat(
        () => connection.request(`${this.#path}/${this.name}`, {}, options),
        options.signal,
      );
    } catch (error) {
      connection.warn(`cannot close the worker's session, which will expire: ${String(error)}`);
    }
  }
}

function streamMs(): number {
  const text = process.env.WAYBILL_HEARTBEAT_TIMEOUT_MS ?? "";
  const ms = text ? Number(text) : 30_000;
  if (!Number.isInteger(ms) || ms < 1000 || ms > 3_600_000) {
    throw new RangeError(`WAYBILL_HEARTBEAT_TIMEOUT_MS must be from 1000 to 3600000, not ${text}`);
  }
  return ms;
}
