// The joins of one run, and the rule that its handler cannot swallow a wait.
import type { Call, CallMaker } from "./call.js";
import type { Checkpoint } from "./checkpoint.js";
import { metWaits } from "./depth.js";
import { Fail, Snooze } from "./errors.js";
import { Join, type Parent } from "./join.js";
import { digest, prefixOf } from "./message.js";
import type * as wire from "./wire.js";

const AWAITED_MAX = 256;

/** The snooze of a parent with unfinished children. */
class Waiting extends Snooze {
  constructor(join: string) {
    super(0);
    this.message = `the job runs again once the children of ${join} end; let this error pass`;
  }
}

export class Waits {
  /** By the join's name: a value that differs if its calls do. */
  readonly #shapes = new Map<string, unknown>();
  /** The names of the joins that have unfinished children. */
  readonly #unfinished = new Set<string>();
  /** The joins that talk to the server, and those that have yet to answer the handler. */
  readonly #inFlight = new Set<Promise<unknown>>();
  readonly #open = new Set<Promise<unknown>>();
  /** The joins in flight that have a list, and so surround no other join. */
  readonly #lists = new Set<Promise<unknown>>();
  /** The number of functions that are making the calls of a join. */
  #makers = 0;
  #lull: Promise<void> | undefined;
  #met: Error | undefined;

  constructor(private readonly parent: Parent) {}

  /** The wait that the handler has got. It may take that for an answer, since `catch` takes all. */
  get met(): Error | undefined {
    return this.#met;
  }

  get hasOpenJoins(): boolean {
    return this.#open.size > 0;
  }

  get until(): { children: string[] } {
    return { children: [...this.#unfinished].slice(0, AWAITED_MAX) };
  }

  /** Returns the ended children, or throws `Snooze` or `Fail`. */
  join(name: string, calls: readonly Call[] | CallMaker): Promise<wire.Job[]> {
    return track(this.#open, this.#join(name, calls));
  }

  async finish(): Promise<void> {
    while (this.hasOpenJoins) await Promise.allSettled(this.#open);
  }

  throwIfMet(): void {
    if (this.met) throw this.met;
  }

  async #join(name: string, calls: readonly Call[] | CallMaker): Promise<wire.Job[]> {
    this.throwIfMet();
    // A join inside a function that makes calls would wait for the join around it.
    const isPatient = this.#makers === 0;
    const given = typeof calls === "function" ? () => this.#make(calls) : calls;
    const join = new Join(this.parent, name, given);
    this.#checkName(name, calls);
    let flight = join.children();
    if (typeof calls !== "function") flight = track(this.#lists, flight);
    const children = await track(this.#inFlight, flight);
    if (children) return children;
    this.#unfinished.add(name);
    // The wait lets no further join begin, so the handler's other branches go first.
    if (isPatient) await (this.#lull ??= this.#awaitLull());
    // Such a join would otherwise commit what the handler writes after it has caught the wait.
    while (this.#lists.size > 0) await Promise.allSettled(this.#lists);
    const wait = new Waiting(name);
    this.#met = wait;
    metWaits.set(this.parent.message, wait);
    throw wait;
  }

  /** Ends when no join is in flight, and the answer of none has begun another. */
  async #awaitLull(): Promise<void> {
    do {
      await Promise.allSettled(this.#inFlight);
      await new Promise((resolve) => setImmediate(resolve));
    } while (this.#inFlight.size > 0);
    this.#lull = undefined;
  }

  async #make(make: CallMaker): Promise<readonly Call[]> {
    this.#makers++;
    try {
      const calls = await make();
      this.throwIfMet();
      return calls;
    } finally {
      this.#makers--;
    }
  }

  /** Calls that a function makes cannot be compared, so each function counts as others. */
  #checkName(name: string, calls: readonly Call[] | CallMaker): void {
    let shape: unknown = Symbol();
    if (typeof calls !== "function") {
      if (calls.length === 0) return;
      shape = digest(calls.map(({ message }) => message.tag + message.body).join("\n"));
    }
    if ((this.#shapes.get(name) ?? shape) !== shape) {
      throw new Fail(`two joins with different calls are named ${name}; give each its own name`);
    }
    this.#shapes.set(name, shape);
  }
}

/** Keeps a promise in a set until it has settled. */
function track<Value>(set: Set<Promise<unknown>>, promise: Promise<Value>): Promise<Value> {
  const tracked = promise.finally(() => set.delete(tracked));
  set.add(tracked);
  return tracked;
}

/**
 * Fails a job whose checkpoint has a join with children at another endpoint or user.
 * The server takes over the other joins in a checkpoint, which have a hash.
 */
export function refuseStranded(id: string, { joins = {} }: Checkpoint["state"]): void {
  for (const [name, { queue, hash }] of Object.entries(joins)) {
    if (hash) continue;
    const prefix = prefixOf(id, name);
    throw new Fail(
      `join ${name} has children with another endpoint, namespace or user, and cannot go on; ` +
        `their results are at the jobs ${prefix}/N of queue ${queue}, or in the bodies of the ` +
        `jobs ${prefix}/ends/… of this queue; send the rest as a new job`,
    );
  }
}
