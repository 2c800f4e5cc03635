// Counts, lists and changes the jobs of a queue.
import { hasCode, isQueueMissing, Unavailable } from "./errors.js";
import { checkOptions } from "./options.js";
import type { RemoteQueue } from "./remote-queue.js";
import { type Status, statusOf } from "./status.js";
import { timeOf } from "./time.js";
import type * as wire from "./wire.js";

const PAGE_JOBS = 200;
const CONDITIONS = ["function", "tenant", "error", "cause", "since", "until"] as const;

/** The number of jobs in each state. Snoozed jobs count as `retrying`. */
export type Counts = Record<Exclude<wire.Job["state"], "finished">, number>;

/** Selects the jobs that meet all conditions. */
export interface Selection {
  /** A function, or its name. */
  function?: string | { get(id: string): unknown };
  tenant?: string;
  /** A part of the last error. */
  error?: string;
  /** The cause of the failure, as the console and `waybill job list --by cause` name it. */
  cause?: string;
  /** The earliest time of a job's end, or else of its arrival. */
  since?: Date;
  /** The first such time that is too late. */
  until?: Date;
}

/** The options of a list. */
export interface ListOptions extends Selection {
  state: keyof Counts;
  /** Reads each job's arguments too. */
  arguments?: boolean | undefined;
}

export async function countJobs(queue: RemoteQueue): Promise<Counts> {
  return queue.connection.repeat(async () => {
    const response = await get<wire.Counts>(queue, "counts");
    checkComplete(response?.unavailable, "its jobs cannot be counted");
    const unfinished = { scheduled: 0, waiting: 0, running: 0, retrying: 0 };
    return response?.counts ?? { ...unfinished, succeeded: 0, failed: 0, cancelled: 0, expired: 0 };
  });
}

export async function* listJobs(
  queue: RemoteQueue,
  options: ListOptions,
): AsyncGenerator<Status, void> {
  checkOptions(options, ["state", ...CONDITIONS, "arguments"]);
  const query = new URLSearchParams({ state: options.state, max: String(PAGE_JOBS) });
  for (const [name, value] of Object.entries(conditionsOf(options))) query.set(name, String(value));
  if (options.arguments) query.set("include", "message");
  let unavailable;
  for (;;) {
    const page = await queue.connection.repeat(() =>
      get<wire.Page>(queue, `jobs?${query.toString()}`),
    );
    if (!page) return;
    unavailable ??= page.unavailable;
    for (const job of page.jobs) {
      // A page has only so much room for messages.
      if (options.arguments) job.message ??= (await readWithMessage(queue, job.messageId))?.message;
      yield statusOf(job);
    }
    if (page.next === undefined) break;
    query.set("cursor", page.next);
  }
  checkComplete(unavailable, "the list lacks its jobs");
}

/** Returns the job with its body, or `undefined` if no broker has it. */
export function readWithMessage(queue: RemoteQueue, id: string): Promise<wire.Job | undefined> {
  const path = `jobs/${encodeURIComponent(id)}?include=message`;
  return queue.connection.repeat(() => get<wire.Job>(queue, path));
}

export function redriveJobs(queue: RemoteQueue, selection: Selection): Promise<number> {
  checkOptions(selection, CONDITIONS);
  const conditions = conditionsOf(selection);
  return changeJobs(
    queue,
    "redrive",
    Object.keys(conditions).length > 0 ? conditions : { all: true },
  );
}

/** Pauses or resumes a queue, or one of its tenants. */
export function pauseOrResume(
  queue: RemoteQueue,
  verb: "pause" | "resume",
  scope: Pick<Selection, "tenant">,
): Promise<void> {
  checkOptions(scope, ["tenant"]);
  checkSet(scope);
  return queue.manage(verb, scope);
}

/** A variable that happens to be unset or empty must not select every job. */
function checkSet(selection: Selection): void {
  for (const name of CONDITIONS.filter((condition) => condition in selection)) {
    const value: unknown = selection[name];
    const isEmpty = typeof value === "string" ? !value.trim() : Array.isArray(value);
    if (isEmpty || value === undefined || value === null) {
      const problem = isEmpty ? "empty, or no text" : String(value);
      throw new TypeError(`${name} is ${problem}; give it a value, or leave it out`);
    }
  }
}

/** Applies an action to the selected jobs, and returns their number. */
export async function changeJobs(
  queue: RemoteQueue,
  action: "retry" | "run" | "redrive",
  conditions: wire.Conditions,
): Promise<number> {
  const { connection } = queue;
  let count = 0;
  let cursor: string | undefined;
  let unavailable;
  do {
    const change = await connection
      .repeat(() =>
        connection.request<wire.Change>(`${queue.path}/${action}`, { ...conditions, cursor }),
      )
      .catch(unlessMissing);
    if (!change) break;
    count += change.jobs;
    cursor = change.next;
    unavailable ??= change.unavailable;
    const [refusal] = change.refusals ?? [];
    if (refusal) {
      const example = `such as ${refusal.messageId}: ${refusal.reason}`;
      connection.warn(`${change.refused} jobs of ${queue.name} cannot be redriven, ${example}`);
    }
  } while (cursor !== undefined);
  // A job with an id is on one broker only.
  if (conditions.id === undefined || count === 0) {
    checkComplete(unavailable, `only ${count} jobs were changed; repeat the call when it is back`);
  }
  return count;
}

function conditionsOf(selection: Selection): wire.Conditions {
  checkSet(selection);
  const { function: target, tenant, error, cause } = selection;
  const tag = typeof target === "object" ? (target as { name?: unknown }).name : target;
  if (target !== undefined && typeof tag !== "string") {
    throw new TypeError("function must be a result of queue.job(), or its name");
  }
  const since = timeOf("since", selection.since);
  const until = timeOf("until", selection.until);
  const entries = Object.entries({ tag, tenant, error, cause, since, until });
  return Object.fromEntries(entries.filter(([, value]) => value !== undefined));
}

function get<Response>(queue: RemoteQueue, path: string): Promise<Response | undefined> {
  return queue.connection
    .request<Response>(`${queue.path}/${path}`, undefined, { method: "GET" })
    .catch(unlessMissing);
}

/** A queue has no jobs until its first send creates it. */
function unlessMissing(error: unknown): undefined {
  if (isQueueMissing(error) || hasCode(error, "NOT_FOUND", "MESSAGE_NOT_FOUND")) return undefined;
  throw error;
}

function checkComplete(unavailable: wire.MissingBroker[] | undefined, effect: string): void {
  const [missing] = unavailable ?? [];
  if (!missing) return;
  throw new Unavailable(
    `broker ${missing.broker} is unavailable (${missing.message}), so ${effect}`,
  );
}
