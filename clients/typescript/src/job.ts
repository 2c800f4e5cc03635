import type { Call, CallMaker } from "./call.js";
import { serverTooOld } from "./errors.js";
import { describeError } from "./failure.js";
import { decode, encode, type Json } from "./json.js";
import { checkCall, checkName, childId } from "./message.js";
import { fromProperties, type Metadata } from "./metadata.js";
import { resultOf } from "./result.js";
import type * as wire from "./wire.js";

type ResultOf<Child> = Child extends Call<infer Result> ? Result : never;
type Results<Calls> = { -readonly [Index in keyof Calls]: ResultOf<Calls[Index]> };
type Outcomes<Calls> = {
  -readonly [Index in keyof Calls]: PromiseSettledResult<ResultOf<Calls[Index]>>;
};

/** The call of a child, as the server has stored it. */
type CallOf<Made> = {
  function: string;
  args: Made extends Call<unknown, infer Args> ? Args : never;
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
   * Sends each call once, and returns the result of each when all these children have ended.
   *
   * Until then it throws `Snooze`, and the handler later runs again from its top. That run must
   * pass the same calls, in any order. It throws `JobFailed` for the first child that has not
   * succeeded.
   */
  gather<const Calls extends readonly Call[]>(name: string, calls: Calls): Promise<Results<Calls>>;
  /** For a list that changes: only the first run makes the calls. Each result has its call. */
  gather<Made extends Call>(
    name: string,
    makeCalls: CallMaker<Made>,
  ): Promise<(CallOf<Made> & { result: ResultOf<Made> })[]>;
  gather(name: string, calls: readonly Call[] | CallMaker): Promise<unknown> {
    const read = (child: wire.Job) => {
      const result = resultOf(child.messageId, child);
      return typeof calls === "function" ? { ...callOf(child), result } : result;
    };
    return handled(this.#gather(name, calls).then((children) => children.map(read)));
  }

  /** Like `gather`, but returns the outcome of every child, as `Promise.allSettled` does. */
  gatherSettled<const Calls extends readonly Call[]>(
    name: string,
    calls: Calls,
  ): Promise<Outcomes<Calls>>;
  gatherSettled<Made extends Call>(
    name: string,
    makeCalls: CallMaker<Made>,
  ): Promise<(CallOf<Made> & PromiseSettledResult<ResultOf<Made>>)[]>;
  gatherSettled(name: string, calls: readonly Call[] | CallMaker): Promise<unknown> {
    const read = (child: wire.Job) =>
      typeof calls === "function" ? { ...callOf(child), ...outcomeOf(child) } : outcomeOf(child);
    return handled(this.#gather(name, calls).then((children) => children.map(read)));
  }

  #gather(name: string, calls: readonly Call[] | CallMaker): Promise<wire.Job[]> {
    checkName(name);
    if (typeof calls !== "function") return this.join(name, checkCalls(calls));
    return this.join(name, async () => checkCalls(await calls()));
  }

  /** @internal */
  protected storeValue?(value: unknown): Promise<void>;

  /** @internal */
  protected reportProgress?(fraction: number, text?: string): void;

  /** @internal */
  protected writeOutput?(text: string): void;

  /** @internal */
  protected async join(name: string, given: readonly Call[] | CallMaker): Promise<wire.Job[]> {
    const calls = typeof given === "function" ? await given() : given;
    const children = calls.map(async ({ target, message }, index): Promise<wire.Job> => {
      const id = childId(this.id, name, index);
      const child = new Job({
        id,
        function: target.name,
        metadata: fromProperties(message.properties),
        tenant: message.tenant ?? this.tenant,
        signal: this.signal,
      });
      const end = { messageId: id, attempts: 1, message };
      try {
        const result = (await target.execute(message.body, child)) ?? "";
        return { ...end, state: "succeeded", endedAt: Date.now(), result };
      } catch (error) {
        return { ...end, state: "failed", error: describeError(error) };
      }
    });
    return Promise.all(children);
  }
}

function checkCalls(calls: readonly Call[]): readonly Call[] {
  calls.forEach(checkCall);
  return calls;
}

function callOf({ message }: wire.Job): { function: string; args: unknown } {
  if (!message) throw serverTooOld();
  return { function: message.tag ?? "", args: decode(message.body) };
}

function outcomeOf(child: wire.Job): PromiseSettledResult<unknown> {
  try {
    return { status: "fulfilled", value: resultOf(child.messageId, child) };
  } catch (reason) {
    return { status: "rejected", reason };
  }
}

/** Keeps a forgotten `await` from ending the worker's process with an unhandled rejection. */
function handled<Value>(promise: Promise<Value>): Promise<Value> {
  promise.catch(() => undefined);
  return promise;
}
