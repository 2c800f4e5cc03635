// A join whose children have another endpoint or user than their parent. No server sees both, so the
// parent keeps the join in its checkpoint, as in 0.4.0, and polls.
import { BATCH_ENTRIES } from "./batcher.js";
import type { Call } from "./call.js";
import type { Checkpoint, DistantJoin } from "./checkpoint.js";
import { withDepth } from "./depth.js";
import { Fail, Snooze, Unavailable } from "./errors.js";
import { surroundSend } from "./hooks.js";
import { childId } from "./message.js";
import type { RemoteQueue } from "./remote-queue.js";
import { Run } from "./run.js";
import { currentTrace } from "./trace.js";
import type * as wire from "./wire.js";

export interface PollingParent {
  queue: RemoteQueue;
  message: wire.Received;
  state: Checkpoint["state"];
  /** Stores the state, and throws if the parent must stop. */
  store(): Promise<void>;
}

/** The snooze until the next look at the children. */
export class Polling extends Snooze {
  readonly progress: wire.Progress;

  constructor({ since, count }: DistantJoin, ended: number) {
    super(Math.round(Math.min(Math.max((Date.now() - since) / 10, 1000), 60_000)));
    this.progress = { fraction: ended / count, text: `${ended} of ${count}` };
  }
}

export function areDistant(...queues: RemoteQueue[]): boolean {
  const targets = queues.map((queue) => ({ ...queue.connection.target, ca: undefined }));
  return new Set(targets.map((target) => JSON.stringify(target))).size > 1;
}

/** Sends the unsent children. Returns the end of each, or throws `Polling` or `Fail`. */
export async function pollChildren(
  parent: PollingParent,
  queue: RemoteQueue,
  name: string,
  calls: readonly Call[],
): Promise<wire.Job[]> {
  const count = calls.length;
  const fresh = { queue: queue.name, count, hash: "", sent: 0, ended: 0, since: Date.now() };
  const join: DistantJoin = new Map(Object.entries(parent.state.joins ?? {})).get(name) ?? fresh;
  if (join.queue !== queue.name || join.count !== count) {
    throw new Fail(`the calls of the join ${name} have changed; make the same calls in every run`);
  }
  parent.state.joins = { ...parent.state.joins, [name]: join };
  const { messageId } = parent.message;
  const children = calls.map((call, index) => ({ call, id: childId(messageId, name, index) }));
  const ends = new Map<string, wire.Job | undefined>();
  try {
    while (join.sent < count) {
      const part = children.slice(join.sent, join.sent + BATCH_ENTRIES);
      await send(parent, queue, part, true);
      join.sent += part.length;
      await parent.store();
    }
    for (let first = 0; first < count; first += BATCH_ENTRIES) {
      const ids = children.slice(first, first + BATCH_ENTRIES).map(({ id }) => id);
      await readEnds(queue, ids, ends);
    }
    const lost = children.filter(({ id }) => ends.has(id) && isLost(ends.get(id)));
    if (lost.length > 0 && join.resend) {
      await send(parent, queue, lost, false);
      delete join.resend;
      await parent.store();
    } else if (ends.size === count && lost.length > 0) {
      join.resend = true;
      await parent.store();
      throw new Fail(
        `the ends of ${lost.length} children such as ${lost[0]?.id} are purged or past their ` +
          "retention; redrive this job to send those children again",
      );
    } else if (ends.size === count) return children.flatMap(({ id }) => ends.get(id) ?? []);
  } catch (error) {
    // An outage or a full queue must not use up the parent's attempts.
    if (!(error instanceof Unavailable)) throw error;
    queue.connection.warnRarely(`a join is late, retrying: ${error.message}`);
  }
  throw new Polling(join, ends.size);
}

async function send(
  { message: parent, queue: own }: PollingParent,
  queue: RemoteQueue,
  children: { call: Call; id: string }[],
  once: boolean,
): Promise<void> {
  const origin = withDepth({
    ...currentTrace(),
    "waybill-parent": `${own.name}/${parent.messageId}`,
  });
  const { settings } = await queue.create();
  const sends = children.map(({ call: { message, target }, id }) => {
    const tenant = message.tenant ?? parent.properties.tenant;
    const priority = message.priority ?? (settings.ordered ? undefined : parent.priority);
    const child = { ...message, messageId: id, once, tenant, priority };
    return surroundSend(target.queue.sendHooks, child, async (properties) => {
      await queue.sends.add({ ...child, properties: { ...properties, ...origin } }, 0);
      return new Run(queue, id);
    });
  });
  await Promise.all(sends);
}

async function readEnds(
  queue: RemoteQueue,
  ids: string[],
  ends: Map<string, wire.Job | undefined>,
): Promise<void> {
  const { jobs, notFound, pending } = await queue.read({ ids, waitMs: 1, results: true });
  for (const job of jobs) ends.set(job.messageId, job);
  for (const id of notFound) ends.set(id, undefined);
  // A job is also pending if the response had no room for its result.
  if (pending.length > 0 && pending.length < ids.length) await readEnds(queue, pending, ends);
}

/** Returns whether no broker has a child, or only its success without the result. */
function isLost(end: wire.Job | undefined): boolean {
  return !end || (end.state === "succeeded" && !end.endedAt);
}
