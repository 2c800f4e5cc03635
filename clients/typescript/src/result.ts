import { JobFailed, JobNotFound, Rejected } from "./errors.js";
import { decode } from "./json.js";
import { statusOf } from "./status.js";
import type * as wire from "./wire.js";

/** Returns the result of a job that has ended, or throws the reason why it has none. */
export function resultOf(id: string, job: wire.Job | undefined): unknown {
  if (job && job.state !== "succeeded") throw new JobFailed(statusOf(job));
  if (job?.detailsHidden) {
    const advice = "reading its result needs the permission for the queue's group";
    throw new Rejected("FORBIDDEN", `job ${id} has succeeded, but ${advice}`);
  }
  // A success has no time once its result is dropped.
  if (job?.endedAt === undefined) throw new JobNotFound(id);
  return job.result === undefined ? job.resultBase64 : decode(job.result);
}
