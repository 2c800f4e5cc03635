// Fan-out and join. Nothing is counted down: the parent reads the states of its children.
import { BATCH_ENTRIES } from "./batcher.js";
import type { Call } from "./call.js";
import type { Checkpoint, Join } from "./checkpoint.js";
import { withDepth } from "./depth.js";
import { Fail, Snooze, Unavailable } from "./errors.js";
import { type Hook, type Send, surroundSend } from "./hooks.js";
import { childId, digest } from "./message.js";
import type { RemoteQueue } from "./remote-queue.js";
import { resultOf } from "./result.js";
import { Run } from "./run.js";
import { type ChildEnds, SavedEnds } from "./saved-ends.js";
import { currentTrace } from "./trace.js";
import type * as wire from "./wire.js";

const PARENT = "waybill-parent";
const CHILDREN_AT_ONCE = 256;
const SAVE_EVERY_MS = 600_000;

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

/** The failure of a parent whose children are gone. Only a person knows if they may run again. */
export class LostEnds extends Fail {
  constructor(
    readonly join: Join,
    ids: string[],
  ) {
    super(
      `the ends of ${ids.length} children such as ${ids[0]} are purged or past their retention; ` +
        "redrive this job to send those children again",
    );
  }
}

/** Sends the unsent children. Returns all outcomes, or throws `Waiting` or `LostEnds`. */
export async function joinChildren(
  parent: Parent,
  name: string,
  calls: readonly Call[],
): Promise<PromiseSettledResult<unknown>[]> {
  return new Children(parent, name, calls).join();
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

/** Returns whether no broker has a child, or only its success without the result. */
function isLost(end: wire.Job | undefined): boolean {
  return !end || (end.state === "succeeded" && !end.endedAt);
}

/** One look of a parent at the children of a join. */
class Children {
  readonly #queue: RemoteQueue;
  readonly #hooks: readonly Hook<Send>[];
  readonly #state: Join;
  readonly #messages: wire.Message[];
  readonly #ids: string[];
  readonly #saved: SavedEnds;
  readonly #mustSave: boolean;
  #endedCount: number;

  constructor(
    private readonly parent: Parent,
    name: string,
    calls: readonly Call[],
  ) {
    const id = parent.message.messageId;
    this.#queue = calls[0]?.target.queue.remote ?? parent.queue;
    this.#hooks = calls[0]?.target.queue.sendHooks ?? [];
    this.#state = recordJoin(parent, name, this.#queue.name, calls);
    this.#messages = calls.map((it, n) => ({ ...it.message, messageId: childId(id, name, n) }));
    this.#ids = this.#messages.map((it) => it.messageId);
    this.#saved = new SavedEnds(parent.queue, id, name, this.#state);
    this.#mustSave = Date.now() - (this.#state.savedAt ?? this.#state.since) > SAVE_EVERY_MS;
    this.#endedCount = this.#state.ended;
  }

  async join(): Promise<PromiseSettledResult<unknown>[]> {
    const cause = { isQueued: false, problem: "" };
    // An outage or a full queue must not use up the parent's attempts.
    const note = (error: unknown) => {
      if (!(error instanceof Unavailable)) throw error;
      cause.problem = error.message;
    };
    await this.#sendRest().catch(note);
    try {
      if (this.#mustSave || (await this.#haveAllEnded())) {
        // A child at the front may have been redriven since it was counted.
        const ends = await this.#collect();
        if (ends.size === this.#ids.length) {
          const lost = this.#ids.filter((id) => isLost(ends.get(id)));
          if (lost.length > 0) throw new LostEnds(this.#state, lost);
          return await Promise.allSettled(
            this.#ids.map((id) => new Promise((resolve) => resolve(resultOf(id, ends.get(id))))),
          );
        }
      }
      cause.isQueued = this.#endedCount === 0 && !cause.problem && (await this.#areQueued());
    } catch (error) {
      note(error);
    }
    throw new Waiting(this.#state, this.#endedCount, cause);
  }

  async #sendRest(): Promise<void> {
    const state = this.#state;
    // A cancel finds the children through the checkpoint, so that comes first.
    if (state.sent < state.count) await this.parent.store();
    while (state.sent < state.count) {
      const messages = this.#messages.slice(state.sent, state.sent + CHILDREN_AT_ONCE);
      await this.#send(messages, true);
      state.sent += messages.length;
      await this.parent.store();
    }
  }

  /** Makes one try: a parent that waited for room would keep its slot from the children. */
  async #send(messages: wire.Message[], once: boolean): Promise<void> {
    const { message: parent, queue } = this.parent;
    const origin = { ...currentTrace(), [PARENT]: `${queue.name}/${parent.messageId}` };
    const properties = withDepth(origin, parent);
    const { settings } = await this.#queue.create();
    const children = messages.map((message) => ({
      ...message,
      once,
      tenant: message.tenant ?? parent.properties.tenant,
      priority: message.priority ?? (settings.ordered ? undefined : parent.priority),
    }));
    const sends = children.map((child) =>
      surroundSend(this.#hooks, child, async (own) => {
        await this.#queue.sends.add({ ...child, properties: { ...own, ...properties } }, 0);
        return new Run(this.#queue, child.messageId);
      }),
    );
    await Promise.all(sends);
  }

  /** Reads on from the first unfinished child, up to a batch that has another. */
  async #haveAllEnded(): Promise<boolean> {
    const state = this.#state;
    for (
      let first = state.ended;
      first < state.sent && first === state.ended;
      first += BATCH_ENTRIES
    ) {
      this.#count(first, await this.#read(first, false));
    }
    return state.ended === state.count;
  }

  /** Returns all ends so far, and saves them if it is time. */
  async #collect(): Promise<ChildEnds> {
    const ends: ChildEnds = new Map();
    for (let first = 0; first < this.#state.sent; first += BATCH_ENTRIES) {
      for (const [id, end] of await this.#read(first, true)) ends.set(id, end);
    }
    // An end has no time once its record is dropped.
    const dropped = this.#messages.filter(
      ({ messageId: id }) => ends.has(id) && !ends.get(id)?.endedAt,
    );
    const saved = dropped.length > 0 || this.#mustSave ? await this.#saved.read() : undefined;
    for (const { messageId: id } of dropped) {
      if (saved?.has(id)) ends.set(id, saved.get(id));
      else if (this.#state.resend && isLost(ends.get(id))) ends.delete(id);
    }
    this.#count(0, ends);
    const resent = dropped.filter((it) => !ends.has(it.messageId));
    // A broker may know their ids without a result.
    if (resent.length > 0) await this.#send(resent, false);
    delete this.#state.resend;
    if (saved && this.#mustSave) await this.#save(ends, saved);
    return ends;
  }

  async #save(ends: ChildEnds, saved: ChildEnds): Promise<void> {
    const news = [...ends].filter(([id, end]) => saved.get(id)?.endedAt !== end?.endedAt);
    try {
      await this.#saved.add(new Map(news));
      this.#state.savedAt = Date.now();
    } catch (error) {
      // A full queue must not hold up the join.
      if (!(error instanceof Unavailable)) throw error;
    }
    await this.parent.store();
  }

  async #areQueued(): Promise<boolean> {
    const ids = this.#ids.slice(0, CHILDREN_AT_ONCE);
    const jobs = await Promise.all(ids.map((id) => this.#queue.statuses.add(id, 0)));
    return jobs.every((job) => job?.state === "waiting");
  }

  /** Returns the ends among one batch of the children that were sent. */
  async #read(first: number, results: boolean): Promise<ChildEnds> {
    const ends: ChildEnds = new Map();
    let ids = this.#ids.slice(first, Math.min(first + BATCH_ENTRIES, this.#state.sent));
    while (ids.length > 0) {
      const { jobs, notFound, pending } = await this.#queue.read({ ids, waitMs: 1, results });
      for (const job of jobs) ends.set(job.messageId, job);
      for (const id of notFound) ends.set(id, undefined);
      // A job is also pending if the response had no room for its result.
      if (!results || pending.length === ids.length) break;
      ids = pending;
    }
    return ends;
  }

  /** Notes the ends of the children from `first`. */
  #count(first: number, ends: ChildEnds): void {
    const unfinished = this.#ids.findIndex((id, index) => index >= first && !ends.has(id));
    this.#state.ended = unfinished < 0 ? this.#ids.length : unfinished;
    this.#endedCount = first + ends.size;
  }
}
