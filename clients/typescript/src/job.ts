import type { Call } from "./call.js";
import { JobFailed } from "./errors.js";
import { describeError } from "./failure.js";
import { decode, encode, type Json } from "./json.js";
import { checkCall, checkName, childId } from "./message.js";
import { fromProperties, type Metadata } from "./metadata.js";

type ResultOf<Child> = Child extends Call<infer Result> ? Result : never;
type Results<Calls> = { -readonly [Index in keyof Calls]: ResultOf<Calls[Index]> };
type Outcomes<Calls> = {
  -readonly [Index in keyof Calls]: PromiseSettledResult<ResultOf<Calls[Index]>>;
};

/** What a handler knows about its job. A `Job` that a test creates needs no server. */
export class Job<Checkpoint = unknown> {
  /** The same in every attempt. */
  readonly id: string;
  /** Counts from 1. */
  readonly attempt: number;
  /** True if no retry follows a failure of this attempt. */
  readonly isLastAttempt: boolean;
  /** The name of the job's function. */
  readonly function: string;
  /** What the sender and its hooks have attached. */
  readonly metadata: Readonly<Metadata>;
  readonly tenant: string | undefined;
  /** The planned time, if a schedule has sent the job. */
  readonly tick: Date | undefined;
  #checkpoint: Checkpoint | undefined;
  #signal: AbortSignal | undefined;
  #commits?: (() => unknown)[];

  constructor(
    fields: {
      id?: string;
      attempt?: number;
      isLastAttempt?: boolean;
      function?: string;
      metadata?: Metadata;
      tenant?: string;
      tick?: Date;
      checkpoint?: Checkpoint;
      signal?: AbortSignal;
    } = {},
  ) {
    this.id = fields.id ?? "test";
    this.attempt = fields.attempt ?? 1;
    this.isLastAttempt = fields.isLastAttempt ?? false;
    this.function = fields.function ?? "test";
    this.metadata = fields.metadata ?? {};
    this.tenant = fields.tenant;
    this.tick = fields.tick;
    this.#checkpoint = fields.checkpoint;
    this.#signal = fields.signal;
  }

  /** The last saved value, of this attempt or an earlier one. */
  get checkpoint(): Checkpoint | undefined {
    return this.#checkpoint;
  }

  /** Aborts with a `Stopped` when the job must stop. */
  get signal(): AbortSignal {
    return (this.#signal ??= new AbortController().signal);
  }

  /** Stores a durable checkpoint of up to 8 KiB, and then throws `Stopped` if the job must stop. */
  save(value: Checkpoint & Json<Checkpoint>): Promise<void> {
    return handled(this.#save(encode(value)));
  }

  async #save(text: string | undefined): Promise<void> {
    await this.storeValue?.(decode(text));
    this.#checkpoint = decode(text) as Checkpoint;
    this.signal.throwIfAborted();
  }

  /**
   * Lets a hook commit its transaction before each checkpoint, and before `gather` sends. If
   * `commit` throws, nothing is stored.
   */
  beforeSave(commit: () => unknown): void {
    (this.#commits ??= []).unshift(commit);
  }

  /** @internal Makes the job's own work durable. As hooks end, the innermost goes first. */
  protected async commit(): Promise<void> {
    for (const commit of this.#commits ?? []) await commit();
  }

  /** Reports a fraction from 0 to 1, and a line, in the background. It never waits or fails. */
  progress(fraction: number, text?: string): void {
    this.reportProgress?.(fraction, text);
  }

  /** Adds text to the job's output, in the background. Long output loses its middle. */
  write(text: string): void {
    this.writeOutput?.(String(text));
  }

  /**
   * Sends each call once, and returns the results when all these children have ended.
   *
   * Until then it throws `Snooze`, and the handler later runs again from its top. It throws
   * `JobFailed` for the first child that has not succeeded.
   */
  gather<const Calls extends readonly Call[]>(name: string, calls: Calls): Promise<Results<Calls>> {
    const results = this.#gather(name, calls).then((outcomes) =>
      outcomes.map((outcome) => {
        if (outcome.status === "rejected") throw outcome.reason;
        return outcome.value;
      }),
    );
    return handled(results) as Promise<Results<Calls>>;
  }

  /** Like `gather`, but returns the outcome of every child, as `Promise.allSettled` does. */
  gatherSettled<const Calls extends readonly Call[]>(
    name: string,
    calls: Calls,
  ): Promise<Outcomes<Calls>> {
    return handled(this.#gather(name, calls)) as Promise<Outcomes<Calls>>;
  }

  #gather(name: string, calls: readonly Call[]): Promise<PromiseSettledResult<unknown>[]> {
    checkName(name);
    calls.forEach(checkCall);
    return this.join(name, calls);
  }

  /** @internal */
  protected storeValue?(value: unknown): Promise<void>;

  /** @internal */
  protected reportProgress?(fraction: number, text?: string): void;

  /** @internal */
  protected writeOutput?(text: string): void;

  /** @internal */
  protected join(name: string, calls: readonly Call[]): Promise<PromiseSettledResult<unknown>[]> {
    const children = calls.map(async ({ target, message }, index) => {
      const id = childId(this.id, name, index);
      const child = new Job({
        id,
        function: target.name,
        metadata: fromProperties(message.properties),
        tenant: message.tenant ?? this.tenant,
        signal: this.signal,
      });
      try {
        return decode(await target.execute(message.body, child));
      } catch (error) {
        throw new JobFailed({ id, state: "failed", attempts: 1, error: describeError(error) });
      }
    });
    return Promise.allSettled(children);
  }
}

/** Keeps a forgotten `await` from ending the worker's process with an unhandled rejection. */
function handled<Value>(promise: Promise<Value>): Promise<Value> {
  promise.catch(() => undefined);
  return promise;
}
