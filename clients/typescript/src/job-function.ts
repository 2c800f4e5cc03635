import type { Call, Owner } from "./call.js";
import { refusalOfSend, withDepth } from "./depth.js";
import { Fail, Unavailable } from "./errors.js";
import { surroundSend } from "./hooks.js";
import { Job } from "./job.js";
import { decode, encode, isObject, type Json } from "./json.js";
import {
  checkId,
  type Naming,
  newMessage,
  type SendOptions,
  type Template,
  templateOf,
} from "./message.js";
import { sendIn, type Transaction } from "./outbox.js";
import { checkFunction, Run } from "./run.js";
import { parseArguments, type Schema } from "./schema.js";
import { currentTrace } from "./trace.js";
import type * as wire from "./wire.js";

const RESULT_BYTES = 4 << 20;

export type Handler<Args, Result, Checkpoint> = (
  args: Args,
  job: Job<Checkpoint>,
) => Result | PromiseLike<Result>;

type AnyHandler = (args: never, job: never) => unknown;
export type Implementation = [AnyHandler] | [Schema, AnyHandler];

/** Arguments must arrive with the type with which they were sent. */
type Sendable<Args> = Args & Json<Args>;

/** A kind of job in a queue, with the types of its arguments and its result. */
export class JobFunction<Args, Result> {
  /** @internal */
  readonly queue: Owner;
  /** @internal */
  readonly name: string;
  readonly #template: Template;
  #schema?: Schema;
  #handler?: AnyHandler;

  /** @internal */
  constructor(queue: Owner, naming: Naming, implementation: Implementation | []) {
    this.queue = queue;
    this.#template = templateOf(naming);
    this.name = this.#template.tag;
    if (implementation.length !== 0) this.#implement(implementation);
  }

  /** Stores a job durably. Sends that are made at the same time share a request. */
  send(args: Sendable<Args>, options?: SendOptions): Promise<Run<Json<Result>>> {
    const refusal = refusalOfSend();
    if (refusal) return refusal;
    // With `async`, each send would pay for a second promise.
    try {
      const message = newMessage(this.#template, args, options);
      const isKeyed = Boolean(options?.id ?? options?.uniqueKey);
      const transaction = options?.transaction;
      return surroundSend(this.queue.sendHooks, message, (properties) => {
        const origin = withDepth(currentTrace());
        message.properties = properties ? { ...properties, ...origin } : origin;
        return transaction === undefined
          ? this.#store(message, isKeyed)
          : this.#insert(message, transaction);
      });
    } catch (error) {
      return Promise.reject(error as Error);
    }
  }

  async #insert(message: wire.Message, transaction: Transaction): Promise<Run<Json<Result>>> {
    const { remote, name } = this.queue;
    const id = await sendIn(transaction, this.queue.outbox(), name, message);
    return new Run(remote, id, Date.now(), message.once ? this.name : undefined);
  }

  async #store(message: wire.Message, isKeyed: boolean): Promise<Run<Json<Result>>> {
    const { remote } = this.queue;
    const { messageId, tag } = await remote.sends.add(message).catch((cause: unknown) => {
      if (!(cause instanceof Unavailable && message.once)) throw cause;
      // The last try cannot speak for the earlier ones.
      const advice = `to repeat the send, give it the id ${message.messageId}`;
      throw new Unavailable(`the job may be stored; ${advice}. The last try: ${cause.message}`, {
        cause,
      });
    });
    if (isKeyed) checkFunction(tag, this.name);
    return new Run(remote, messageId);
  }

  /** Returns the job with this id, without asking the server. */
  get(id: string): Run<Json<Result>> {
    return new Run(this.queue.remote, checkId(id));
  }

  /** Describes a job for `job.gather` or `queue.schedule`, and sends nothing. */
  call(
    args: Sendable<Args>,
    options?: Omit<SendOptions, "id" | "uniqueKey" | "uniqueUntil" | "transaction">,
  ): Call<Json<Result>, Json<Args>> {
    const message = newMessage(this.#template, args, options);
    if (message.once || message.uniqueKey !== undefined) {
      throw new TypeError("a join or a schedule names its jobs itself; leave out id and uniqueKey");
    }
    if (options && "transaction" in options && options.transaction !== undefined) {
      throw new TypeError("a join or a schedule sends its jobs itself; leave out transaction");
    }
    return { target: this, message } as unknown as Call<Json<Result>, Json<Args>>;
  }

  /** Sets the handler, which replaces any earlier one. */
  handle<Checkpoint>(handler: Handler<Args, Result, Checkpoint>): this;
  /** Sets a handler whose arguments a Standard Schema checks first. */
  handle<Parsed, Checkpoint>(
    schema: Schema<Args, Parsed>,
    handler: Handler<Parsed, Result, Checkpoint>,
  ): this;
  handle(...implementation: Implementation): this {
    this.#implement(implementation);
    return this;
  }

  /** Runs the handler here, without a server. Arguments and result still pass through JSON. */
  async invoke<Checkpoint>(
    args: Sendable<Args>,
    job = new Job<Checkpoint>({ function: this.name }),
  ): Promise<Json<Result>> {
    return decode(
      await this.execute(newMessage(this.#template, args, {}).body, job as Job),
    ) as Json<Result>;
  }

  /** @internal */
  get hasHandler(): boolean {
    return this.#handler !== undefined;
  }

  /** @internal Runs the handler on the body of a message, and returns the result as JSON. */
  async execute(body: string | undefined, job: Job): Promise<string | undefined> {
    const args = this.parse(body);
    return this.encodeResult(await this.run(args instanceof Promise ? await args : args, job));
  }

  /** @internal Returns the handler's arguments, or with a schema their promise. Throws `Fail`. */
  parse(body: string | undefined): unknown {
    if (!this.#handler) throw new TypeError(`${this.name} has no handler; set one with handle()`);
    const args = decode(body);
    if (!isObject(args)) throw new Fail(`invalid arguments of ${this.name}: send a JSON object`);
    return this.#schema ? parseArguments(this.name, this.#schema, args) : args;
  }

  /** @internal Calls the handler. */
  run(args: unknown, job: Job): unknown {
    return this.#handler?.(args as never, job as never);
  }

  /** @internal */
  encodeResult(result: unknown): string | undefined {
    try {
      const text = encode(result, true);
      // The server would refuse it only after a hook has committed the job's work.
      if (text === undefined || Buffer.byteLength(text) <= RESULT_BYTES) return text;
      throw new RangeError(
        "it is over the limit of 4 MiB; store it elsewhere, and return its address",
      );
    } catch (error) {
      throw new Fail(`the result cannot be stored: ${String(error)}`);
    }
  }

  #implement(parts: Implementation): void {
    const [schema, handler] = parts.length === 2 ? parts : [undefined, parts[0]];
    if (typeof handler !== "function" || (schema && !("~standard" in schema))) {
      throw new TypeError(`${this.name} needs a handler, or a Standard Schema and then a handler`);
    }
    this.#schema = schema;
    this.#handler = handler;
  }
}
