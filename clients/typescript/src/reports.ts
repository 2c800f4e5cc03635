import { Batcher } from "./batcher.js";
import type { Connection } from "./connection.js";
import { fromFailure, hasStatus, isQueueMissing, type Stopped } from "./errors.js";
import { lastWordsOf, type OutputEntry } from "./output.js";
import type { RemoteQueue } from "./remote-queue.js";
import type * as wire from "./wire.js";

/** The longest wait of an outcome for an earlier request. Its job's timeout runs meanwhile. */
const OUTCOME_PATIENCE_MS = 500;

/** The reports to one broker. Each yields nothing, or else why the lease has ended. */
type Batchers = Record<"ack" | "nack" | "extend", Batcher<wire.Report, Stop>> & {
  output: Batcher<OutputEntry, undefined>;
};
type Stop = Stopped["reason"] | undefined;

/** Returns a job's batchers. A slow broker must not hold up others, or their jobs would stall. */
export type Reports = (message: wire.Received) => Batchers;

export type Outcome = ["ack" | "nack", Omit<wire.Report, "receiptHandle">];

/** Makes one request with reports. */
export type Post = (entries: wire.Report[], next?: wire.NextJobs) => Promise<wire.OutcomeResults>;

/** A worker's part in the requests with its acks. */
export interface AckRequests {
  readonly entriesMax: number;
  /** Makes the request, and may add to it. */
  post(entries: wire.Report[], post: Post): Promise<wire.Results>;
}

/** Returns batchers that work until the signal aborts. */
export function newReports(
  connection: Connection,
  signal?: AbortSignal,
  acks?: AckRequests,
): Reports {
  const batcher = (path: string, patienceMs?: number, around?: AckRequests) =>
    new Batcher<wire.Report, Stop>(connection, {
      patienceMs,
      entriesMax: around?.entriesMax,
      async submit(reports) {
        const post: Post = (entries, next) =>
          connection.request(path, { entries, partial: true, next }, { signal });
        const { results } = await (around ? around.post(reports, post) : post(reports));
        return results.map(({ error }) => error && readFailure(error));
      },
      size: ({ result = "", error = "", checkpoint = "" }) =>
        result.length + error.length + checkpoint.length,
    });
  const byBroker = new Map<string, Batchers>();
  return ({ delivery = "" }) => {
    const broker = withoutNumbers(delivery);
    const batchers = byBroker.get(broker) ?? {
      ack: batcher("/leases/ack", OUTCOME_PATIENCE_MS, acks),
      nack: batcher("/leases/nack", OUTCOME_PATIENCE_MS),
      extend: batcher("/leases/extend"),
      output: newOutputBatcher(connection, signal),
    };
    byBroker.set(broker, batchers);
    return batchers;
  };
}

function newOutputBatcher(connection: Connection, signal?: AbortSignal): Batchers["output"] {
  return new Batcher<OutputEntry, undefined>(connection, {
    async submit(entries) {
      const body = { entries, partial: true };
      const answer = await connection.request<wire.Results>("/leases/output", body, { signal });
      return answer.results.map(({ error }) => error && fromFailure(error));
    },
    size: ({ text }) => text.length,
  });
}

/** Cuts the queue, the offset and the time from a delivery's name. Each job pays for it twice. */
function withoutNumbers(delivery: string): string {
  let end = delivery.length;
  for (let cuts = 0; cuts < 3; cuts++) end = delivery.lastIndexOf(":", end - 1);
  return delivery.slice(0, Math.max(end, 0));
}

function readFailure(failure: wire.Failure): Stop | Error {
  if (failure.status !== 409 && !isQueueMissing(failure)) return fromFailure(failure);
  return (failure.reason as Stop) ?? "lost";
}

/**
 * Reports an outcome until the server responds. An invalid one fails the job, not the worker.
 * Returns the reason if the lease had ended before.
 */
export async function settle(
  queue: RemoteQueue,
  reports: Reports,
  message: wire.Received,
  [verb, fields]: Outcome,
): Promise<Stop> {
  const { receiptHandle, tag, messageId, deliveryAttempt } = message;
  let failure = fields.count === false || fields.unknown ? undefined : fields.error;
  let stop: Stop;
  const lastWords = lastWordsOf(message);
  if (lastWords) await lastWords;
  try {
    stop = await reports(message)[verb].add({ receiptHandle, ...fields }, Infinity);
  } catch (error) {
    if (!hasStatus(error, 400, 413)) throw error;
    failure = `the ${verb === "ack" ? "result" : "outcome"} cannot be stored: ${error.message}`;
    stop = await reports(message).nack.add(
      { receiptHandle, error: failure, retry: verb === "nack" && fields.retry !== false },
      Infinity,
    );
  }
  if (failure === undefined) return stop;
  queue.connection.warn(
    `attempt ${deliveryAttempt} of job ${messageId} (${queue.name}, ${tag}) has failed: ${failure}`,
  );
  return stop;
}
