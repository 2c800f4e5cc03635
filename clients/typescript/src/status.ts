import { decode } from "./json.js";
import type * as wire from "./wire.js";

/** A job at one moment. */
export interface Status {
  readonly id: string;
  /** Only `succeeded` proves a success: a `finished` job has no record of its end. */
  readonly state: wire.Job["state"] | "snoozed";
  /** The attempts so far, including a running one. */
  readonly attempts: number;
  /** From 0 to 1. */
  readonly progress?: number | undefined;
  readonly progressText?: string | undefined;
  /** The worker of the latest attempt. */
  readonly worker?: string | undefined;
  /** The latest error, with its stack. */
  readonly error?: string | undefined;
  /** The name of the job's function. */
  readonly function?: string | undefined;
  /** Only with the option `arguments`, and while the server has them. */
  readonly arguments?: unknown;
  readonly sentAt?: Date | undefined;
  /** The start of the latest attempt. */
  readonly startedAt?: Date | undefined;
  readonly endedAt?: Date | undefined;
}

export function statusOf(job: wire.Job): Status {
  const { messageId: id, state, attempts, progress, worker, error } = job;
  return {
    id,
    state: job.snoozed ? "snoozed" : state,
    attempts,
    progress: progress?.fraction,
    progressText: progress?.text,
    worker,
    error,
    function: job.tag,
    arguments: decode(job.message?.body),
    sentAt: dateOf(job.storedAt),
    startedAt: dateOf(job.startedAt),
    endedAt: dateOf(job.endedAt),
  };
}

function dateOf(time: number | undefined): Date | undefined {
  return time ? new Date(time) : undefined;
}
