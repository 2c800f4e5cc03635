// Fan-out and join. The server keeps the join, matches its calls and wakes their parent.
import { BATCH_ENTRIES } from "./batcher.js";
import type { Call } from "./call.js";
import { Fail, hasCode, stopOf, type Stopped } from "./errors.js";
import { surroundSend } from "./hooks.js";
import { childId } from "./message.js";
import type { RemoteQueue } from "./remote-queue.js";
import { Run } from "./run.js";
import { currentTrace } from "./trace.js";
import type * as wire from "./wire.js";

/** The size after which a request gets no further child. */
const REQUEST_CHARACTERS = 512 << 10;

export interface Parent {
  queue: RemoteQueue;
  message: wire.Received;
  signal: AbortSignal;
  stop(reason: Stopped["reason"]): void;
  /** Commits the rows that the children may read. */
  commit(): Promise<void>;
}

/** The requests of one run about one join. */
export class Join {
  #queue: RemoteQueue;
  #calls: readonly Call[] = [];
  #answer: wire.JoinAnswer = { state: "new" };

  constructor(
    private readonly parent: Parent,
    private readonly name: string,
    private readonly given: readonly Call[] | (() => Promise<readonly Call[]>),
  ) {
    this.#queue = parent.queue;
    if (typeof given !== "function") this.#take(given);
  }

  /** Begins the join unless it has begun. Returns the children once all have ended. */
  async children(): Promise<wire.Job[] | undefined> {
    await this.#ask(0);
    if (this.#answer.state === "new") {
      if (typeof this.given === "function") this.#take(await this.given());
      await this.#store();
    }
    while (["sending", "matching"].includes(this.#answer.state)) {
      await this.#ask(this.#answer.stored ?? 0);
    }
    const { order } = this.#answer;
    const pages = [this.#answer.children ?? []];
    while (this.#answer.next !== undefined) {
      await this.#call({ from: this.#answer.next });
      pages.push(this.#answer.children ?? []);
    }
    const { state, obstacle } = this.#answer;
    if (obstacle) this.#queue.connection.warnRarely(`a join is late, retrying: ${obstacle}`);
    if (state !== "ended") return undefined;
    const children = pages.flat();
    return order?.flatMap((index) => children[index] ?? []) ?? children;
  }

  /** Notes the calls and their queue. */
  #take(calls: readonly Call[]): void {
    const { name, parent } = this;
    this.#calls = calls;
    this.#queue = calls[0]?.target.queue.remote ?? parent.queue;
    for (const queue of new Set(calls.map((call) => call.target.queue.remote))) {
      if (queue.name !== this.#queue.name) {
        throw new Fail(
          `the join ${name} has calls of several queues; use one gather for each queue`,
        );
      }
      if (serverOf(queue) !== serverOf(parent.queue)) {
        throw new Fail(
          `the children of join ${name} have another endpoint, namespace or user than their ` +
            "parent; give their queue the parent's client, or send them with ids of your own and " +
            "throw Snooze until they have ended",
        );
      }
    }
  }

  /** Reads the join. It gives the calls from the index `first`, whose children the server finds. */
  #ask(first: number): Promise<void> {
    if (typeof this.given === "function") return this.#call({});
    const calls = nextRequest(first, (index) => {
      const call = this.#calls[index];
      return call && { ...call.message, messageId: undefined };
    });
    return this.#call({ queue: this.#queue.name, count: this.#calls.length, first, calls });
  }

  /** Gives the server the calls as they pass their hooks. It sends none before it has all. */
  async #store(): Promise<void> {
    const { name, parent } = this;
    await parent.commit();
    const whole = { queue: this.#queue.name, count: this.#calls.length };
    if (whole.count === 0) return this.#call({ ...whole, children: [] });
    this.#answer = { state: "new", stored: 0 };
    const ready = new Map<number, wire.Child>();
    const upload = async () => {
      while (this.#answer.state === "new") {
        const first = this.#answer.stored ?? 0;
        const children = nextRequest(first, (index) => ready.get(index));
        if (children.length === 0) return;
        await this.#call({ ...whole, first, children });
      }
    };
    const trace = currentTrace();
    let uploads = Promise.resolve();
    const sends = this.#calls.map(({ target, message }, index) => {
      const messageId = childId(parent.message.messageId, name, index);
      return surroundSend(target.queue.sendHooks, { ...message, messageId }, async (own) => {
        ready.set(index, { ...message, messageId: undefined, properties: { ...own, ...trace } });
        await (uploads = uploads.then(upload));
        return new Run(this.#queue, messageId);
      });
    });
    await Promise.all(sends);
  }

  async #call(fields: wire.Join): Promise<void> {
    const { message, signal } = this.parent;
    const request = { ...fields, withCalls: typeof this.given === "function" };
    try {
      this.#answer = await this.#queue.join(message.receiptHandle, this.name, request, signal);
    } catch (error) {
      const stop = hasCode(error, "INVALID_RECEIPT_HANDLE") && stopOf(error);
      if (stop) this.parent.stop(stop);
      signal.throwIfAborted();
      throw hasCode(error, "JOIN_FAILED") ? new Fail((error as Error).message) : error;
    }
  }
}

/** Returns a text that differs with the endpoint, the namespace or the user. */
function serverOf(queue: RemoteQueue): string {
  return JSON.stringify({ ...queue.connection.target, ca: undefined });
}

/** Returns the children that are ready from the index `first`, as far as one request takes them. */
function nextRequest(
  first: number,
  ready: (index: number) => wire.Child | undefined,
): wire.Child[] {
  const children: wire.Child[] = [];
  let size = 0;
  while (children.length < BATCH_ENTRIES) {
    const child = ready(first + children.length);
    size += child?.body.length ?? 0;
    if (!child || (size > REQUEST_CHARACTERS && children.length > 0)) break;
    children.push(child);
  }
  return children;
}
