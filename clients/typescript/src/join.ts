// Fan-out and join. Nothing is counted down: the parent reads the states of its children.
import { BATCH_ENTRIES } from "./batcher.js";
import type { Checkpoint, Join } from "./checkpoint.js";
import { Fail, Snooze, Unavailable } from "./errors.js";
import type { Call } from "./job-function.js";
import { childId, digest } from "./message.js";
import type { RemoteQueue } from "./remote-queue.js";
import { resultOf } from "./status.js";
import { currentTrace } from "./trace.js";
import type * as wire from "./wire.js";

const PARENT = "waybill-parent";
const CHILDREN_AT_ONCE = 256;

export interface Parent {
  queue: RemoteQueue;
  message: wire.Received;
  state: Checkpoint["state"];
  /** Stores the state, and throws if the parent must stop. */
  store(): Promise<void>;
}

/** The snooze of a parent with unfinished children. */
export class Waiting extends Snooze {
  readonly progress: wire.Progress;

  constructor({ since, count }: Join, ended: number, { isQueued = false, problem = "" }) {
    // Snoozed jobs go first, so parents that return often would crowd out queued children.
    super(Math.min(Math.max((Date.now() - since) / (isQueued ? 1 : 10), 1000), 60_000));
    this.progress = {
      fraction: ended / count,
      text: `${ended} of ${count}${problem && `: ${problem}`}`,
    };
  }
}

/** Sends the children that are not yet sent. Returns all outcomes, or throws `Waiting`. */
export async function joinChildren(
  parent: Parent,
  name: string,
  calls: readonly Call[],
): Promise<PromiseSettledResult<unknown>[]> {
  const queue = calls[0]?.target.queue.remote ?? parent.queue;
  const join = recordJoin(parent, name, queue.name, calls);
  const ids = calls.map((_, index) => childId(parent.message.messageId, name, index));
  const readEnds = async (from: number, results: boolean) => {
    const ends = await readEnded(queue, ids.slice(from), results);
    const unfinished = ids.findIndex((id, index) => index >= from && !ends.has(id));
    join.ended = unfinished < 0 ? ids.length : unfinished;
    if (unfinished < 0) return ends;
    const ended = from + ends.size;
    throw new Waiting(join, ended, { isQueued: ended === 0 && (await areQueued(queue, ids)) });
  };
  try {
    if (join.sent < join.count) await sendChildren(parent, name, queue, join, calls);
    await readEnds(join.ended, false);
    // A child at the front may have been redriven since it was counted.
    const ends = await readEnds(0, true);
    return await Promise.allSettled(
      ids.map((id) => new Promise((resolve) => resolve(resultOf(id, ends.get(id))))),
    );
  } catch (error) {
    // An outage must not use up the parent's attempts.
    throw error instanceof Unavailable
      ? new Waiting(join, join.ended, { problem: error.message })
      : error;
  }
}

/** Returns the parent that a message names, as its queue and its id. */
export function parentOf(message: wire.Received): [string, string] | undefined {
  const [, queue, id] = message.properties[PARENT]?.match(/^([\w-]+)\/(.+)$/) ?? [];
  return queue && id ? [queue, id] : undefined;
}

function recordJoin({ state }: Parent, name: string, queue: string, calls: readonly Call[]): Join {
  if (calls.some((call) => call.target.queue.name !== queue)) {
    throw new Fail(`the join ${name} has calls of several queues; use one gather for each queue`);
  }
  const count = calls.length;
  const digests = calls.map(({ message }) => digest(message.tag + message.body));
  const hash = `js:${digest(digests.join())}`;
  const stored = new Map(Object.entries(state.joins ?? {})).get(name);
  const join = stored ?? { queue, count, hash, sent: 0, ended: 0, since: Date.now() };
  if (
    join.queue !== queue ||
    join.count !== count ||
    (join.hash.startsWith("js:") && join.hash !== hash)
  ) {
    throw new Fail(`the calls of the join ${name} have changed; make the same calls in every run`);
  }
  state.joins = { ...state.joins, [name]: join };
  return join;
}

async function sendChildren(
  parent: Parent,
  name: string,
  queue: RemoteQueue,
  join: Join,
  calls: readonly Call[],
): Promise<void> {
  const {
    messageId,
    priority,
    properties: { tenant },
  } = parent.message;
  const properties = { ...currentTrace(), [PARENT]: `${parent.queue.name}/${messageId}` };
  const { settings } = await queue.create();
  // A cancel finds the children through the checkpoint, so that comes first.
  await parent.store();
  while (join.sent < join.count) {
    const sends = calls.slice(join.sent, join.sent + CHILDREN_AT_ONCE).map(({ message }, index) => {
      const child = {
        ...message,
        messageId: childId(messageId, name, join.sent + index),
        once: true,
        tenant: message.tenant ?? tenant,
        priority: message.priority ?? (settings.ordered ? undefined : priority),
        properties,
      };
      return queue.sends.add(child);
    });
    await Promise.all(sends);
    join.sent += sends.length;
    await parent.store();
  }
}

async function areQueued(queue: RemoteQueue, ids: string[]): Promise<boolean> {
  const jobs = await Promise.all(
    ids.slice(0, CHILDREN_AT_ONCE).map((id) => queue.statuses.add(id, 0)),
  );
  return jobs.every((job) => job?.state === "waiting");
}

/** Returns the jobs that have ended, up to the first batch with an unfinished one. */
async function readEnded(
  queue: RemoteQueue,
  all: string[],
  results: boolean,
): Promise<Map<string, wire.Job | undefined>> {
  const ends = new Map<string, wire.Job | undefined>();
  for (let start = 0; start < all.length; start += BATCH_ENTRIES) {
    let ids = all.slice(start, start + BATCH_ENTRIES);
    while (ids.length > 0) {
      const { jobs, notFound, pending } = await queue.read({ ids, waitMs: 1, results });
      for (const job of jobs) ends.set(job.messageId, job);
      for (const id of notFound) ends.set(id, undefined);
      // A job is also pending if the response had no room for its result.
      if (pending.length >= (results ? ids.length : 1)) return ends;
      ids = pending;
    }
  }
  return ends;
}
