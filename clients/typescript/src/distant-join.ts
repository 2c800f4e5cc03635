// A join whose children have another endpoint or user than their parent. No server sees both, so the
// parent keeps the join in its checkpoint, as in 0.4.0, and polls.
import { BATCH_ENTRIES } from "./batcher.js";
import type { Call } from "./call.js";
import type { Checkpoint, DistantJoin } from "./checkpoint.js";
import { withDepth } from "./depth.js";
import { Fail, Snooze, Unavailable } from "./errors.js";
import { type Hook, type Send, surroundSend } from "./hooks.js";
import { childId } from "./message.js";
import type { RemoteQueue } from "./remote-queue.js";
import { Run } from "./run.js";
import { type ChildEnds, SAVE_EVERY_MS, SavedEnds } from "./saved-ends.js";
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

  constructor({ since, count }: DistantJoin, ended: number, { isQueued = false, problem = "" }) {
    // Snoozed jobs go first, so parents that return often would crowd out queued children.
    const delayMs = Math.round((Date.now() - since) / (isQueued ? 1 : 10));
    super(Math.min(Math.max(delayMs, 1000), 60_000));
    this.progress = {
      fraction: ended / count,
      text: `${ended} of ${count}${problem && `: ${problem}`}`,
    };
  }
}

/** The failure of a parent whose children are gone. Only a person knows if they may run again. */
export class LostEnds extends Fail {
  constructor(
    readonly join: DistantJoin,
    ids: string[],
  ) {
    super(
      `the ends of ${ids.length} children such as ${ids[0]} are purged or past their retention; ` +
        "redrive this job to send those children again",
    );
  }
}

export function areDistant(...queues: RemoteQueue[]): boolean {
  const targets = queues.map((queue) => ({ ...queue.connection.target, ca: undefined }));
  return new Set(targets.map((target) => JSON.stringify(target))).size > 1;
}

function recordJoin(
  { state }: PollingParent,
  name: string,
  queue: string,
  count: number,
): DistantJoin {
  const fresh = { queue, count, hash: "", sent: 0, ended: 0, since: Date.now() };
  const join = new Map(Object.entries(state.joins ?? {})).get(name) ?? fresh;
  if (join.queue !== queue || join.count !== count) {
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
export class DistantChildren {
  readonly #queue: RemoteQueue;
  readonly #hooks: readonly Hook<Send>[];
  readonly #state: DistantJoin;
  readonly #messages: wire.Message[];
  readonly #ids: string[];
  readonly #saved: SavedEnds;
  readonly #mustSave: boolean;
  #endedCount: number;

  constructor(
    private readonly parent: PollingParent,
    name: string,
    calls: readonly Call[],
  ) {
    const id = parent.message.messageId;
    this.#queue = calls[0]?.target.queue.remote ?? parent.queue;
    this.#hooks = calls[0]?.target.queue.sendHooks ?? [];
    this.#state = recordJoin(parent, name, this.#queue.name, calls.length);
    this.#messages = calls.map((it, n) => ({ ...it.message, messageId: childId(id, name, n) }));
    this.#ids = this.#messages.map((it) => it.messageId);
    this.#saved = new SavedEnds(parent.queue, id, name, this.#state);
    this.#mustSave = Date.now() - (this.#state.savedAt ?? this.#state.since) >= SAVE_EVERY_MS;
    this.#endedCount = this.#state.ended;
  }

  /** Sends the unsent children. Returns the end of each, or throws `Polling` or `LostEnds`. */
  async ends(): Promise<wire.Job[]> {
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
          return this.#ids.flatMap((id) => ends.get(id) ?? []);
        }
      }
      cause.isQueued = this.#endedCount === 0 && !cause.problem && (await this.#areQueued());
    } catch (error) {
      note(error);
    }
    throw new Polling(this.#state, this.#endedCount, cause);
  }

  async #sendRest(): Promise<void> {
    const state = this.#state;
    // A cancel finds the children through the checkpoint, so that comes first.
    if (state.sent < state.count) await this.parent.store();
    while (state.sent < state.count) {
      const messages = this.#messages.slice(state.sent, state.sent + BATCH_ENTRIES);
      await this.#send(messages, true);
      state.sent += messages.length;
      await this.parent.store();
    }
  }

  /** Makes one try: a parent that waited for room would keep its slot from the children. */
  async #send(messages: wire.Message[], once: boolean): Promise<void> {
    const { message: parent, queue } = this.parent;
    const origin = { ...currentTrace(), "waybill-parent": `${queue.name}/${parent.messageId}` };
    const properties = withDepth(origin);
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
    const ids = this.#ids.slice(0, BATCH_ENTRIES);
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
