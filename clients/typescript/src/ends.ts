import { BATCH_ENTRIES } from "./batcher.js";
import { pause } from "./time.js";
import type * as wire from "./wire.js";

const POLLS_MAX = 64;
/** Polls that are not full are merged beyond this number, which costs a connection each. */
const SMALL_POLLS_MAX = 4;
/** With short jobs, a poll returns within this time, and none is merged. */
const MERGE_AFTER_MS = 50;
/** The server looks up every id of a poll, so a large one is not repeated at each single end. */
const LOOKUPS_PER_MS = 10;
const LARGE_POLL_IDS = 100;

interface Waiter {
  resolve(job: wire.Job | undefined): void;
  reject(error: unknown): void;
}

interface Poll {
  ids: string[];
  controller: AbortController;
}

/** Waits for the ends of any number of jobs in a few long polls. */
export class Ends {
  readonly #waiters = new Map<string, Set<Waiter>>();
  readonly #unpolled = new Set<string>();
  readonly #polls = new Set<Poll>();
  #isPlanned = false;
  #mergeTimer?: ReturnType<typeof setTimeout>;

  constructor(private readonly ask: (ids: string[], signal: AbortSignal) => Promise<wire.Jobs>) {}

  /** Returns the job once it has ended, or `undefined` if no broker has it. */
  async wait(id: string, signal?: AbortSignal): Promise<wire.Job | undefined> {
    signal?.throwIfAborted();
    const waiters = this.#waiters.get(id) ?? new Set();
    if (waiters.size === 0) {
      this.#waiters.set(id, waiters);
      this.#unpolled.add(id);
      this.#plan();
    }
    let waiter: Waiter;
    const abort = () => {
      waiter.reject(signal?.reason);
      if (waiters.delete(waiter) && waiters.size === 0) this.#remove(id);
      this.#plan();
    };
    signal?.addEventListener("abort", abort);
    try {
      return await new Promise((resolve, reject) => waiters.add((waiter = { resolve, reject })));
    } finally {
      signal?.removeEventListener("abort", abort);
    }
  }

  #plan(): void {
    if (this.#isPlanned) return;
    this.#isPlanned = true;
    process.nextTick(() => {
      this.#isPlanned = false;
      this.#adjustPolls();
    });
  }

  #adjustPolls(): void {
    for (const { ids, controller } of this.#polls) {
      // A poll that nobody waits for would keep the process alive.
      if (!ids.some((id) => this.#waiters.has(id))) controller.abort();
    }
    while (this.#unpolled.size > 0 && this.#polls.size < POLLS_MAX) {
      const small = [...this.#polls].filter((poll) => poll.ids.length < BATCH_ENTRIES);
      if (small.length >= SMALL_POLLS_MAX) {
        this.#mergeTimer ??= setTimeout(() => {
          this.#mergeTimer = undefined;
          for (const poll of small) poll.controller.abort();
        }, MERGE_AFTER_MS);
        return;
      }
      const ids = [];
      for (const id of this.#unpolled) {
        this.#unpolled.delete(id);
        if (ids.push(id) === BATCH_ENTRIES) break;
      }
      void this.#poll({ ids, controller: new AbortController() });
    }
    clearTimeout(this.#mergeTimer);
    this.#mergeTimer = undefined;
  }

  async #poll(poll: Poll): Promise<void> {
    const { ids, controller } = poll;
    this.#polls.add(poll);
    try {
      const { jobs, notFound, pending } = await this.ask(ids, controller.signal);
      for (const job of jobs) this.#remove(job.messageId).forEach((it) => it.resolve(job));
      for (const id of notFound) this.#remove(id).forEach((it) => it.resolve(undefined));
      if (pending.length > LARGE_POLL_IDS) {
        await pause(pending.length / LOOKUPS_PER_MS, controller.signal);
      }
    } catch (error) {
      if (!controller.signal.aborted) {
        for (const id of ids) this.#remove(id).forEach((it) => it.reject(error));
      }
    }
    this.#polls.delete(poll);
    for (const id of ids) if (this.#waiters.has(id)) this.#unpolled.add(id);
    this.#plan();
  }

  #remove(id: string): Waiter[] {
    const waiters = [...(this.#waiters.get(id) ?? [])];
    this.#waiters.delete(id);
    this.#unpolled.delete(id);
    return waiters;
  }
}
