import { WORK } from "./brand.js";
import type { Call } from "./call.js";
import { Client } from "./client.js";
import type { Definitions, ServedQueue } from "./delivery.js";
import { drain, type DrainOptions } from "./drain.js";
import { checkHook, type Hook, type Send, Starts } from "./hooks.js";
import { type Handler, type Implementation, JobFunction } from "./job-function.js";
import type { Job } from "./job.js";
import {
  countJobs,
  type Counts,
  listJobs,
  type ListOptions,
  pauseOrResume,
  redriveJobs,
  type Selection,
} from "./manage.js";
import type { Naming } from "./message.js";
import { isReload, type Origin, originOf } from "./origin.js";
import type { Outbox } from "./outbox.js";
import { RemoteQueue } from "./remote-queue.js";
import { define, type ScheduleOptions, Schedules } from "./schedule.js";
import type { Schema } from "./schema.js";
import type { Status } from "./status.js";
import type { WorkOptions } from "./worker/options.js";
import { startWorker } from "./worker/start.js";

/** Jobs a second, or a text such as `30/m`. */
type Rate = number | `${number}/${"s" | "m" | "h"}`;

/** A queue takes the settings of the first code that states any. After that, `update` does. */
export interface QueueOptions {
  /** By default, a client that reads the `WAYBILL_` variables. */
  client?: Client | undefined;
  /** Jobs with the same `orderKey` run one at a time, in order. There are no priorities then. */
  ordered?: boolean | undefined;
  /** The attempts after the first; by default 5. */
  retries?: number | undefined;
  /** The delay before the first retry, which doubles with each one; by default 5 s. */
  retryDelayMs?: number | undefined;
  /** By default an hour. */
  maxRetryDelayMs?: number | undefined;
  /** Each delay is shorter by a random part of up to this percentage. */
  retryJitterPercent?: number | undefined;
  /** The longest time of one attempt; by default 3 hours. */
  jobTimeoutMs?: number | undefined;
  /** The longest time without progress or a checkpoint. */
  stallTimeoutMs?: number | undefined;
  /** No attempt begins later than this after a job is due. */
  expireAfterMs?: number | undefined;
  /** A job that waits longer raises an alert, and still runs. */
  lateAfterMs?: number | undefined;
  /** The time after which a failed job is dropped; by default it stays. */
  keepFailedMs?: number | undefined;
  /** The time for which a result stays at least, however short space is. */
  keepResultsMs?: number | undefined;
  /** The most running jobs, over all workers. */
  concurrencyLimit?: number | undefined;
  /** The most running jobs of one tenant. */
  tenantConcurrencyLimit?: number | undefined;
  /** The rate at which jobs begin, over all workers. */
  rateLimit?: Rate | undefined;
  /** The rate at which the jobs of one tenant begin. */
  tenantRateLimit?: Rate | undefined;
  /** A broker with this many unfinished jobs refuses sends. */
  maxUnfinished?: number | undefined;
  /** The same for their size. */
  maxUnfinishedBytes?: number | undefined;
  /** This code's workers add what each job writes to `console` and the like to its output. */
  captureLogs?: boolean | undefined;
}

/** New values for some settings. `null` restores a default. */
type Changes = {
  [Name in Exclude<keyof QueueOptions, "client" | "ordered" | "captureLogs">]?:
    QueueOptions[Name] | null;
};

/** Unlike a parameter with a default, it tells no selection from a variable that is unset. */
type Optional<Scope> = [] | [selection: Scope];
const orAll = (given: Optional<Selection>): Selection => (given.length === 0 ? {} : given[0]);

const defaultClient = new Client();

/** A job queue. Its first send or worker creates it on the server. */
export class Queue {
  /** Creates, lists, pauses, runs and deletes this queue's schedules at run time. */
  readonly schedules: Schedules = new Schedules(this);
  readonly #client: Client;
  readonly #settings: object;
  readonly #definitions: Definitions = {
    functions: new Map(),
    schedules: new Map(),
    jobHooks: [],
    starts: new Starts(),
    capturesLogs: false,
  };
  readonly #sendHooks: Hook<Send>[] = [];
  readonly #origins = new Map<string, Origin>();
  #remote?: RemoteQueue;

  constructor(
    readonly name: string,
    options: QueueOptions = {},
  ) {
    if (typeof name !== "string" || !/^[\w-]+$/.test(name)) {
      throw new TypeError(
        `invalid queue name ${JSON.stringify(name)}; use letters, digits, _ and -`,
      );
    }
    const { client = defaultClient, captureLogs = false, ...settings } = options;
    if (!("connection" in Object(client))) {
      throw new TypeError("client must be a Client; use new Client({ endpoint })");
    }
    this.#client = client;
    this.#settings = settings;
    this.#definitions.capturesLogs = captureLogs;
  }

  /** Defines a kind of job. Without a handler, it can be sent, and `handle` adds one later. */
  job<Args extends object | void = void, Result = void, Checkpoint = unknown>(
    name: Naming,
    handler?: Handler<Args, Result, Checkpoint>,
  ): JobFunction<Args, Result>;
  /** Defines a kind of job whose arguments a Standard Schema checks before the handler runs. */
  job<Args extends object, Parsed, Result, Checkpoint>(
    name: Naming,
    schema: Schema<Args, Parsed>,
    handler: Handler<Parsed, Result, Checkpoint>,
  ): JobFunction<Args, Result>;
  job(naming: Naming, ...parts: unknown[]): unknown {
    const defined = new JobFunction<never, unknown>(
      this,
      naming,
      parts[0] ? (parts as Implementation) : [],
    );
    const { name } = defined;
    // eslint-disable-next-line @typescript-eslint/unbound-method -- It only marks a frame.
    if (!this.#claim(`job ${name}`, originOf(Queue.prototype.job))) {
      throw new TypeError(`${this.name} has two jobs named ${name}; rename one`);
    }
    this.#definitions.functions.set(name, defined);
    return defined;
  }

  /**
   * Defines a schedule that lasts as long as the queue's workers have it in their code.
   *
   * Call it before `work`. For a schedule that any process makes at run time, use `schedules.put`.
   */
  schedule(expression: string, call: Call, options: ScheduleOptions = {}): void {
    const { schedules } = this.#definitions;
    const schedule = define(this, expression, call, options);
    // eslint-disable-next-line @typescript-eslint/unbound-method -- It only marks a frame.
    if (!this.#claim(`schedule ${schedule.name}`, originOf(Queue.prototype.schedule))) {
      throw new TypeError(`${this.name} has two schedules named ${schedule.name}; give one a name`);
    }
    schedules.set(schedule.name, schedule);
  }

  /** Adds work, such as loading a model, that each process does once before it runs jobs. */
  onStart(hook: () => unknown): void {
    this.#definitions.starts.add(hook);
  }

  /** Surrounds each attempt. `next` runs the handler, and has its result or its error. */
  aroundJob(hook: Hook<Job>): void {
    this.#definitions.jobHooks.push(checkHook(hook));
  }

  /** Surrounds each send, also of a join's child. `next` stores the job with its metadata. */
  aroundSend(hook: Hook<Send>): void {
    this.#sendHooks.push(checkHook(hook));
  }

  /** Gives the queue these settings, or by default those that this object was created with. */
  async update(changes?: Changes): Promise<void> {
    await this.remote.update(changes);
  }

  /**
   * Lets no further job start, or none of one tenant. Like `resume` and `delete`, it needs the
   * permission MANAGE.
   */
  async pause(...given: Optional<{ tenant?: string }>): Promise<void> {
    await pauseOrResume(this.remote, "pause", orAll(given));
  }

  /** Ends the queue's pause, or the hold of one tenant. */
  async resume(...given: Optional<{ tenant?: string }>): Promise<void> {
    await pauseOrResume(this.remote, "resume", orAll(given));
  }

  /** Deletes the queue with all its jobs and results, if it exists. */
  async delete(): Promise<void> {
    await this.remote.delete();
  }

  /** Returns the number of jobs in each state. */
  async counts(): Promise<Counts> {
    return countJobs(this.remote);
  }

  /** Yields the jobs in one state. */
  jobs(options: ListOptions): AsyncGenerator<Status, void> {
    return listJobs(this.remote, options);
  }

  /** Lets the selected failed and expired jobs, by default all, begin again, and counts them. */
  async redrive(...given: Optional<Selection>): Promise<number> {
    return redriveJobs(this.remote, orAll(given));
  }

  /** Runs jobs until SIGTERM, SIGINT or the option `signal`, and then finishes the running ones. */
  async work(options: WorkOptions = {}): Promise<void> {
    await startWorker([this], options);
  }

  /** For tests: runs the ready jobs and their joins, and returns the number of jobs. */
  async drain(options: DrainOptions = {}): Promise<number> {
    return drain(this.served, options);
  }

  /** Returns whether a name is free, or belongs to a module that is being reloaded. */
  #claim(name: string, origin: Origin): boolean {
    const earlier = this.#origins.get(name);
    if (earlier) {
      if (!isReload(earlier, origin)) return false;
      this.warnOnce(`the ${name} of ${this.name} is defined again, and replaces the earlier one`);
    }
    this.#origins.set(name, origin);
    return true;
  }

  /** @internal */
  warnOnce(text: string): void {
    this.#client.warnOnce(text);
  }

  /** @internal */
  outbox(): Outbox {
    return this.#client.outbox();
  }

  /** @internal */
  get sendHooks(): readonly Hook<Send>[] {
    return this.#sendHooks;
  }

  /** @internal */
  get [WORK](): typeof startWorker {
    return startWorker;
  }

  /** @internal */
  get served(): ServedQueue {
    return { queue: this.remote, definitions: this.#definitions };
  }

  /** @internal */
  get remote(): RemoteQueue {
    const { connection } = this.#client;
    if (this.#remote?.connection !== connection) {
      this.#remote = new RemoteQueue(connection, this.name, this.#settings);
    }
    return this.#remote;
  }
}

/** Runs the jobs of several queues in one worker, which shares its concurrency among them. */
export async function work(queues: readonly Queue[], options: WorkOptions = {}): Promise<void> {
  const isList = Array.isArray(queues) && queues.every((queue) => queue instanceof Queue);
  if (!isList || queues.length === 0) {
    throw new TypeError("work takes a list of queues, as in work([videos, mails])");
  }
  await startWorker([...new Set(queues)], options);
}
