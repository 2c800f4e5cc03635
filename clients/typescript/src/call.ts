import type { Hook, Send } from "./hooks.js";
import type { Outbox } from "./outbox.js";
import type { RemoteQueue } from "./remote-queue.js";
import type * as wire from "./wire.js";

declare const RESULT: unique symbol;
declare const ARGS: unique symbol;

/** @internal What a function needs of its queue. */
export interface Owner {
  readonly name: string;
  readonly remote: RemoteQueue;
  readonly sendHooks: readonly Hook<Send>[];
  outbox(): Outbox;
  warnOnce(text: string): void;
}

/** @internal What a call needs of its function. */
export interface Callee {
  readonly name: string;
  readonly queue: Owner;
  /** Runs the handler here with the body of a message and a `Job`. Returns the result as JSON. */
  execute(body: string | undefined, job: object): Promise<string | undefined>;
}

/** A job that is not yet sent, for `job.gather` and `queue.schedule`. */
export interface Call<Result = unknown, Args = unknown> {
  /** These two exist only for the compiler. */
  readonly [RESULT]: Result;
  readonly [ARGS]: Args;
  /** @internal */
  readonly target: Callee;
  /** @internal */
  readonly message: wire.Message;
}

/** Makes the calls of a join, in the one run that begins it. */
export type CallMaker<Made extends Call = Call> = () =>
  readonly Made[] | PromiseLike<readonly Made[]>;
