// Fan-out and join. The server keeps the join, sends the children and wakes their parent.
import { BATCH_ENTRIES } from "./batcher.js";
import type { Call } from "./call.js";
import { areDistant, DistantChildren, type PollingParent } from "./distant-join.js";
import { Fail, hasCode, Snooze, stopOf, type Stopped } from "./errors.js";
import { surroundSend } from "./hooks.js";
import { childId, digest } from "./message.js";
import type { RemoteQueue } from "./remote-queue.js";
import { resultOf } from "./result.js";
import { Run } from "./run.js";
import { currentTrace } from "./trace.js";
import type * as wire from "./wire.js";

/** The size after which a request gets no further child. */
const REQUEST_CHARACTERS = 512 << 10;

export interface Parent extends PollingParent {
  signal: AbortSignal;
  /** A digest of the calls of each join in this run, by its name. */
  joins: Map<string, string>;
  stop(reason: Stopped["reason"]): void;
  /** Commits the rows that the children may read. */
  commit(): Promise<void>;
}

/** The snooze of a parent with unfinished children. */
export class Waiting extends Snooze {
  constructor(readonly join: string) {
    super(0);
    this.message = `the job runs again when the children of ${join} have ended; let this error pass`;
  }
}

/** Begins a join unless it has begun. Returns all outcomes, or throws `Waiting` or `Fail`. */
export async function joinChildren(
  parent: Parent,
  name: string,
  calls: readonly Call[],
): Promise<PromiseSettledResult<unknown>[]> {
  const children = await new Join(parent, name, calls).children();
  return Promise.allSettled(
    children.map((child) => Promise.try(() => resultOf(child.messageId, child))),
  );
}

class Join {
  readonly #queue: RemoteQueue;
  #answer: wire.JoinAnswer = { state: "new" };

  constructor(
    private readonly parent: Parent,
    private readonly name: string,
    private readonly calls: readonly Call[],
  ) {
    const queue = (this.#queue = calls[0]?.target.queue.remote ?? parent.queue);
    if (calls.some((call) => call.target.queue.name !== queue.name)) {
      throw new Fail(`the join ${name} has calls of several queues; use one gather for each queue`);
    }
    if (calls.length === 0) return;
    const shape = digest(calls.map(({ message }) => message.tag + message.body).join("\n"));
    if ((parent.joins.get(name) ?? shape) !== shape) {
      throw new Fail(`two joins with different calls are named ${name}; give each its own name`);
    }
    parent.joins.set(name, shape);
  }

  async children(): Promise<wire.Job[]> {
    if (areDistant(this.#queue, this.parent.queue)) {
      return new DistantChildren(this.parent, this.name, this.calls).ends();
    }
    await this.#call({});
    if (this.#answer.state === "new") await this.#store();
    while (this.#answer.state === "sending") await this.#call({});
    const pages = [this.#answer.children ?? []];
    while (this.#answer.next !== undefined) {
      await this.#call({ from: this.#answer.next });
      pages.push(this.#answer.children ?? []);
    }
    const { state, obstacle } = this.#answer;
    if (state === "ended") return pages.flat();
    if (obstacle) this.#queue.connection.warnRarely(`a join is late, retrying: ${obstacle}`);
    throw new Waiting(this.name);
  }

  /** Gives the server the calls as they pass their hooks. It sends none before it has all. */
  async #store(): Promise<void> {
    const { calls, name, parent } = this;
    await parent.commit();
    const whole = { queue: this.#queue.name, count: calls.length };
    if (calls.length === 0) return this.#call({ ...whole, children: [] });
    this.#answer = { state: "new", stored: 0 };
    const ready = new Map<number, wire.Child>();
    const upload = async () => {
      while (this.#answer.state === "new") {
        const first = this.#answer.stored ?? 0;
        const children = nextRequest(ready, first);
        if (children.length === 0) return;
        await this.#call({ ...whole, first, children });
      }
    };
    const trace = currentTrace();
    let uploads = Promise.resolve();
    const sends = calls.map(({ target, message }, index) => {
      const messageId = childId(parent.message.messageId, name, index);
      return surroundSend(target.queue.sendHooks, { ...message, messageId }, async (own) => {
        ready.set(index, { ...message, messageId: undefined, properties: { ...own, ...trace } });
        await (uploads = uploads.then(upload));
        return new Run(this.#queue, messageId);
      });
    });
    await Promise.all(sends);
  }

  async #call(request: wire.Join): Promise<void> {
    const { message, signal } = this.parent;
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

/** Returns the children that are ready from the index `first`, as far as one request takes them. */
function nextRequest(ready: Map<number, wire.Child>, first: number): wire.Child[] {
  const children: wire.Child[] = [];
  let size = 0;
  while (children.length < BATCH_ENTRIES) {
    const child = ready.get(first + children.length);
    size += child?.body.length ?? 0;
    if (!child || (size > REQUEST_CHARACTERS && children.length > 0)) break;
    children.push(child);
  }
  return children;
}
