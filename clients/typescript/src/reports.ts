import { Batcher } from "./batcher.js";
import type { Connection } from "./connection.js";
import { fromFailure, isInvalid, isQueueMissing } from "./errors.js";
import type { RemoteQueue } from "./remote-queue.js";
import type * as wire from "./wire.js";

/** A worker's reports. Each yields whether it was accepted: false after the lease's end. */
export type Reports = Record<"ack" | "nack" | "extend", Batcher<wire.Report, boolean>>;

export type Outcome = ["ack" | "nack", Omit<wire.Report, "receiptHandle">];

/** Returns batchers that work until the signal aborts. */
export function newReports(connection: Connection, signal?: AbortSignal): Reports {
  const batcher = (path: string) =>
    new Batcher<wire.Report, boolean>(connection, {
      async submit(entries) {
        const { results } = await connection.request<wire.Results>(path, { entries }, { signal });
        return results.map(({ error }) =>
          error && !isLeaseGone(error) ? fromFailure(error) : !error,
        );
      },
      size: ({ result = "", error = "", checkpoint = "" }) =>
        result.length + error.length + checkpoint.length,
    });
  return {
    ack: batcher("/leases/ack"),
    nack: batcher("/leases/nack"),
    extend: batcher("/leases/extend"),
  };
}

function isLeaseGone(failure: wire.Failure): boolean {
  return failure.code === "INVALID_RECEIPT_HANDLE" || isQueueMissing(failure);
}

/** Reports an outcome until the server responds. An invalid one fails the job, not the worker. */
export async function settle(
  queue: RemoteQueue,
  reports: Reports,
  message: wire.Received,
  [verb, fields]: Outcome,
): Promise<void> {
  const { receiptHandle, tag, messageId, deliveryAttempt } = message;
  let failure = fields.count === false ? undefined : fields.error;
  try {
    await reports[verb].add({ receiptHandle, ...fields }, Infinity);
  } catch (error) {
    if (!isInvalid(error)) throw error;
    failure = `the ${verb === "ack" ? "result" : "outcome"} cannot be stored: ${error.message}`;
    await reports.nack.add(
      { receiptHandle, error: failure, retry: verb === "nack" && fields.retry !== false },
      Infinity,
    );
  }
  if (failure === undefined) return;
  queue.connection.warn(
    `attempt ${deliveryAttempt} of job ${messageId} (${queue.name}, ${tag}) has failed: ${failure}`,
  );
}
