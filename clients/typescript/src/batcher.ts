import type { Connection } from "./connection.js";
import { hasStatus, Unavailable } from "./errors.js";
import { backoffMs } from "./time.js";

export const BATCH_ENTRIES = 1000;
const BATCH_CHARACTERS = 1 << 20;

interface Operation<Item, Result> {
  /** Makes one request, and returns an outcome for each item. */
  submit(items: Item[]): Promise<(Result | Error)[]>;
  size(item: Item): number;
  /** Items with the same key never overtake each other, also when they are repeated. */
  orderKey?(item: Item): string | undefined;
  /**
   * The next request waits no longer than this for a slow one, and not at all once it is full.
   * Not for items with an order.
   */
  patienceMs?: number | undefined;
  /** The most items in one request, if that is below `BATCH_ENTRIES`. */
  entriesMax?: number | undefined;
}

interface Entry<Item, Result> {
  item: Item;
  resolve(result: Result): void;
  reject(error: Error): void;
  deadline: number;
  dueAt: number;
  failures: number;
  isAlone: boolean;
}

/** Combines the calls that are made while a request is in flight, and repeats those that fail. */
export class Batcher<Item, Result> {
  #entries: Entry<Item, Result>[] = [];
  #isBusy = false;
  #timer?: ReturnType<typeof setTimeout>;
  /** Ends the wait for the request in flight. */
  #overtake?: () => void;

  constructor(
    private readonly connection: Connection,
    private readonly operation: Operation<Item, Result>,
  ) {}

  add(item: Item, timeoutMs = this.connection.timeoutMs): Promise<Result> {
    return new Promise((resolve, reject) => {
      const deadline = performance.now() + timeoutMs;
      this.#entries.push({
        item,
        resolve,
        reject,
        deadline,
        dueAt: 0,
        failures: 0,
        isAlone: false,
      });
      if (this.#isFull) this.#overtake?.();
      this.#wake();
    });
  }

  get #entriesMax(): number {
    return Math.min(this.operation.entriesMax ?? Infinity, BATCH_ENTRIES);
  }

  get #isFull(): boolean {
    return this.#entries.length >= this.#entriesMax;
  }

  #wake(): void {
    if (this.#isBusy) return;
    this.#isBusy = true;
    clearTimeout(this.#timer);
    // By then, every caller that the last response has resumed has made its next call.
    process.nextTick(() => void this.#flush());
  }

  async #flush(): Promise<void> {
    const batch = this.#take();
    if (batch.length > 0) {
      const { patienceMs } = this.operation;
      const request = this.#request(batch);
      if (patienceMs === undefined) await request;
      // A request that ends later may leave entries to repeat.
      else if (!(await this.#endsFirst(request, patienceMs))) void request.then(() => this.#wake());
    }
    this.#isBusy = false;
    if (this.#entries.length === 0) return;
    if (batch.length > 0) this.#wake();
    else this.#timer = setTimeout(() => this.#wake(), backoffMs(0));
  }

  /** Waits until the next request may leave, and returns whether this one has ended by then. */
  #endsFirst(request: Promise<void>, patienceMs: number): Promise<boolean> {
    return new Promise((resolve) => {
      const end = (hasEnded: boolean) => {
        clearTimeout(timer);
        resolve(hasEnded);
      };
      const timer = setTimeout(end, patienceMs, false);
      this.#overtake = () => end(false);
      if (this.#isFull) end(false);
      void request.then(() => end(true));
    });
  }

  async #request(batch: Entry<Item, Result>[]): Promise<void> {
    try {
      this.#settle(batch, await this.operation.submit(batch.map((entry) => entry.item)));
    } catch (error) {
      this.#fail(batch, error as Error);
    }
  }

  #take(): Entry<Item, Result>[] {
    const now = performance.now();
    const batch = [],
      skipped = [];
    const blockedKeys = new Set<string | undefined>();
    const entriesMax = this.#entriesMax;
    let size = 0;
    for (const entry of this.#entries) {
      const key = this.operation.orderKey?.(entry.item);
      if (entry.dueAt > now || (key !== undefined && blockedKeys.has(key))) {
        blockedKeys.add(key);
        skipped.push(entry);
        continue;
      }
      size += entry.isAlone ? Infinity : this.operation.size(entry.item);
      if (batch.length === entriesMax || (batch.length > 0 && size > BATCH_CHARACTERS)) break;
      batch.push(entry);
    }
    this.#entries = skipped.concat(this.#entries.slice(skipped.length + batch.length));
    return batch;
  }

  #settle(batch: Entry<Item, Result>[], outcomes: (Result | Error)[]): void {
    const now = performance.now();
    const repeats = [];
    for (const [index, entry] of batch.entries()) {
      const outcome = outcomes[index];
      if (outcome instanceof Unavailable && now < entry.deadline) {
        this.connection.logRetry(outcome, entry.failures);
        entry.dueAt = now + backoffMs(entry.failures++);
        repeats.push(entry);
      } else if (outcome instanceof Error) entry.reject(outcome);
      else entry.resolve(outcome as Result);
    }
    if (repeats.length > 0) this.#entries = repeats.concat(this.#entries);
  }

  #fail(batch: Entry<Item, Result>[], error: Error): void {
    if (hasStatus(error, 413) && batch.length > 1) {
      // A proxy may allow smaller requests than the server does.
      for (const entry of batch) entry.isAlone = true;
      this.#entries = batch.concat(this.#entries);
      return;
    }
    // An outage counts for the waiting calls too, or each batch would need its own timeout.
    const failed = error instanceof Unavailable ? batch.concat(this.#entries.splice(0)) : batch;
    this.#settle(
      failed,
      failed.map(() => error),
    );
  }
}
