// The application's code that surrounds each job and each send.
import { fromProperties, type Metadata, toProperties } from "./metadata.js";
import type * as wire from "./wire.js";

/** What a hook knows about a send. */
export interface Send {
  /** The name of the job's function. */
  readonly function: string;
  /** A hook may change its entries before it calls `next`. */
  readonly metadata: Metadata;
}

/** Surrounds some work. It calls `next`, which does that work. */
export type Hook<Subject> = (subject: Subject, next: () => Promise<unknown>) => unknown;

export function checkHook<Given>(hook: Given): Given {
  if (typeof hook !== "function") throw new TypeError("a hook must be a function");
  return hook;
}

/**
 * Runs the work inside the hooks, of which the first is the outermost.
 *
 * The outcome is that of the work, unless a hook throws. So a hook that forgets `return` loses no
 * result, and one that reports an error and forgets `throw` turns no failure into a success.
 */
export async function surround<Subject, Result>(
  hooks: readonly Hook<Subject>[],
  subject: Subject,
  work: () => Promise<Result>,
): Promise<Result> {
  const [hook, ...innerHooks] = hooks;
  if (!hook) return work();
  let outcome: Promise<Result> | undefined;
  const next = () => {
    outcome = surround(innerHooks, subject, work);
    // A hook that does not await it must not end the process with an unhandled rejection.
    outcome.catch(() => undefined);
    return outcome;
  };
  try {
    await hook(subject, next);
  } catch (error) {
    // The work must not go on after its job has ended.
    await outcome?.catch(() => undefined);
    throw error;
  }
  if (!outcome) throw new TypeError("a hook has returned too early; let it await next()");
  return outcome;
}

/** Stores a message inside the hooks. `store` gets the properties for its final metadata. */
export function surroundSend<Result>(
  hooks: readonly Hook<Send>[],
  message: wire.Message,
  store: (properties: wire.Properties | undefined) => Promise<Result>,
): Promise<Result> {
  if (hooks.length === 0) return store(message.properties);
  const send = { function: message.tag, metadata: fromProperties(message.properties) };
  return surround(hooks, send, () => store(toProperties(send.metadata)));
}

/** The start hooks that run or have succeeded. Several queues may have the same one. */
const begunStarts = new WeakMap<() => unknown, Promise<unknown>>();

async function runOnce(hook: () => unknown): Promise<void> {
  const running = begunStarts.get(hook) ?? Promise.resolve(hook());
  begunStarts.set(hook, running);
  try {
    await running;
  } catch (error) {
    begunStarts.delete(hook);
    throw error;
  }
}

/** Work that is done once in a process, before its first job. */
export class Starts {
  readonly #pending: (() => unknown)[] = [];
  #running?: Promise<void>;

  add(hook: () => unknown): void {
    this.#pending.push(checkHook(hook));
  }

  /** Runs the hooks that have not yet succeeded, one after another. */
  run(): Promise<void> {
    return (this.#running ??= this.#runPending().finally(() => (this.#running = undefined)));
  }

  async #runPending(): Promise<void> {
    for (let hook; (hook = this.#pending[0]); this.#pending.shift()) await runOnce(hook);
  }
}
