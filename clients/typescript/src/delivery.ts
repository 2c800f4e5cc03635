import type { Call, CallMaker } from "./call.js";
import { type Checkpoint, readCheckpoint, writeCheckpoint } from "./checkpoint.js";
import { metWaits, runningJob } from "./depth.js";
import { Fail, RetryAfter, Snooze, Stopped } from "./errors.js";
import { describeError, isFinal, meaningOf } from "./failure.js";
import { type Hook, type Starts, surround } from "./hooks.js";
import type { JobFunction } from "./job-function.js";
import { Job } from "./job.js";
import { fromProperties } from "./metadata.js";
import { capture, type OutputSink, OutputWriter } from "./output.js";
import type { ProgressBox } from "./progress-box.js";
import { decode, isObject } from "./json.js";
import type { RemoteQueue } from "./remote-queue.js";
import type { Outcome, Reports } from "./reports.js";
import { declare, type Declared, OLD_TICK_TAG, TICK_PROPERTY } from "./schedule.js";
import { UnknownArguments } from "./schema.js";
import { pause } from "./time.js";
import { traced } from "./trace.js";
import { refuseStranded, Waits } from "./waits.js";
import type * as wire from "./wire.js";
import type { Keeper } from "./worker/keeper.js";

const SNOOZE_MS = 10_000;
const ROLLOUT_MS = 600_000;
const PROGRESS_INTERVAL_MS = 250;

/** What the code has defined for a queue. */
export interface Definitions {
  functions: Map<string, JobFunction<never, unknown>>;
  schedules: Map<string, Declared>;
  jobHooks: Hook<Job>[];
  starts: Starts;
  capturesLogs: boolean;
}

export interface ServedQueue {
  queue: RemoteQueue;
  definitions: Definitions;
}

/** A queue, with all that its jobs need in this process. */
export interface Source extends ServedQueue {
  reports: Reports;
  keeper?: Keeper;
  /** In a child, the worker sends the output. */
  newOutput?: () => OutputSink;
  /** A test has no newer workers to which it could leave a job with an unknown argument. */
  isTest?: boolean;
}

/** A job that a worker has received. It runs the handler, and decides the outcome. */
export class Delivery extends Job {
  /** Set if the handler or a hook has failed the attempt. */
  failure?: { thrown: unknown };
  readonly #source: Source;
  readonly #queue: RemoteQueue;
  readonly #reports: ReturnType<Reports>;
  readonly #message: wire.Received;
  readonly #stored: Checkpoint;
  // Most short jobs never read their signal, which Node then does not create.
  readonly #controller = new AbortController();
  #stopped?: Stopped;
  #waits?: Waits;
  #saves?: Promise<unknown>;
  #progress?: wire.Progress;
  #progressBox?: ProgressBox;
  #output?: OutputSink;
  #isForNewerCode = false;
  #isReporting = false;
  #hasEnded = false;

  constructor(source: Source, message: wire.Received) {
    const stored = readCheckpoint(message.checkpoint);
    const { tenant, [TICK_PROPERTY]: tick } = message.properties;
    super({
      id: message.messageId,
      attempt: message.deliveryAttempt,
      isLastAttempt: message.lastAttempt,
      function: message.tag ?? "",
      metadata: fromProperties(message.properties),
      tenant,
      tick: tick ? new Date(tick) : undefined,
      checkpoint: stored.value,
    });
    this.#source = source;
    this.#queue = source.queue;
    this.#reports = source.reports(message);
    this.#message = message;
    this.#stored = stored;
  }

  override get signal(): AbortSignal {
    return this.#controller.signal;
  }

  get wasStopped(): boolean {
    return this.#stopped !== undefined;
  }

  get awaitsChildren(): boolean {
    return this.#waits?.met !== undefined;
  }

  stop(reason: Stopped["reason"]): void {
    this.#controller.abort((this.#stopped ??= new Stopped(reason)));
  }

  /** Returns the outcome, or `undefined` if the end of the session is to release the job. */
  async run(): Promise<Outcome | undefined> {
    const { functions, schedules } = this.#source.definitions;
    const { tag = "" } = this.#message;
    if (tag === OLD_TICK_TAG) return this.#handOverTick(schedules);
    const target = functions.get(tag);
    if (!target?.hasHandler) {
      const hint = tag ? "" : " (the job has no tag, and the tag names the function)";
      return this.#leaveToOthers(`no handler for "${tag}"${hint}`);
    }
    // Workers of 0.4.0 keep this time in the checkpoint.
    delete this.#stored.state.unknownSince;
    if (this.#source.definitions.capturesLogs) capture(this.#message, (text) => this.write(text));

    let outcome: Outcome | undefined;
    try {
      if (this.#stopped) throw this.#stopped;
      if (this.#stored.state.joins) refuseStranded(this.id, this.#stored.state);
      const result = await traced(this.#queue.name, this.#message, () =>
        runningJob.run(this.#message, () => this.#execute(target)),
      );
      outcome = ["ack", { result }];
    } catch (error) {
      if (error instanceof UnknownArguments && this.#isForNewerCode) {
        return this.#leaveToOthers(`no handler that knows all arguments (${error.message})`);
      }
      outcome = this.#outcomeOf(error);
      if (outcome?.[1].error !== undefined && !this.awaitsChildren) {
        this.failure = { thrown: error };
      }
    } finally {
      this.#hasEnded = true;
      this.#progressBox?.close();
      this.#output?.finish();
    }
    // `Promise.all` of two joins may reject while the second is still sending.
    if (this.#waits) await this.#waits.finish();
    if (this.#saves) await this.#saves;
    if (!this.#waits?.met) return outcome;
    if (this.#stopped) return outcomeOfStop(this.#stopped);
    return ["nack", { count: false, until: this.#waits.until }];
  }

  /** Follows the report. A timer or pool that the run has created keeps its context for good. */
  allowSends(): void {
    metWaits.delete(this.#message);
  }

  async #execute(target: JobFunction<never, unknown>): Promise<string | undefined> {
    const hooks = this.#source.definitions.jobHooks;
    let args: unknown;
    try {
      args = target.parse(this.#message.body);
      if (args instanceof Promise) args = await args;
    } catch (error) {
      this.#isForNewerCode = error instanceof UnknownArguments && !this.#source.isTest;
      // The hooks hear of invalid arguments. A job that is left to others has not failed.
      await surround(this.#isForNewerCode ? [] : hooks, this, () => Promise.reject(error as Error));
    }
    if (hooks.length === 0) return this.#accept(target, await target.run(args, this));
    let text: string | undefined;
    await surround(hooks, this, async () => {
      try {
        const result = await target.run(args, this);
        // A hook that holds a transaction must see any failure before it commits.
        text = this.#accept(target, result);
        return result;
      } catch (error) {
        // A hook need not look into a group to know that a snooze is no failure.
        const meaning = this.#waits?.met ?? meaningOf(error);
        throw meaning instanceof Snooze ? meaning : error;
      }
    });
    return text;
  }

  /** Returns the handler's result as JSON, or throws `Fail`. */
  #accept(target: JobFunction<never, unknown>, result: unknown): string | undefined {
    this.#waits?.throwIfMet();
    const text = target.encodeResult(result);
    if (this.#waits?.hasOpenJoins) {
      throw new Fail("the handler has returned too early; await job.gather");
    }
    return text;
  }

  protected override storeValue(value: unknown): Promise<void> {
    this.#waits?.throwIfMet();
    return this.#store({ value });
  }

  protected override reportProgress(fraction: number, text?: string): void {
    if (fraction >= 2) {
      this.#queue.connection.warnRarely(
        "job.progress takes a fraction from 0 to 1, not a percentage",
      );
    }
    if (this.#hasEnded) return;
    // A percentage would show the job as done.
    this.#progress = { fraction: fraction < 2 ? fraction : undefined, text };
    const { target } = this.#queue.connection;
    this.#progressBox ??= this.#source.keeper?.relayProgress(target, this.#message.receiptHandle);
    this.#progressBox?.write(this.#progress);
    if (!this.#isReporting) void this.#sendProgress();
  }

  protected override writeOutput(text: string): void {
    if (this.#hasEnded) return;
    const { warn } = this.#queue.connection;
    this.#output ??=
      this.#source.newOutput?.() ?? new OutputWriter(this.#reports.output, this.#message, warn);
    this.#output.write(text);
  }

  protected override join(name: string, calls: readonly Call[] | CallMaker): Promise<wire.Job[]> {
    this.#waits ??= new Waits({
      queue: this.#queue,
      message: this.#message,
      signal: this.signal,
      commit: () => this.commit(),
      stop: (reason) => this.stop(reason),
    });
    return this.#waits.join(name, calls);
  }

  #outcomeOf(thrown: unknown): Outcome | undefined {
    if (this.#stopped) return outcomeOfStop(this.#stopped);
    const meaning = meaningOf(thrown);
    if (meaning instanceof Snooze) return ["nack", { count: false, delayMs: meaning.delayMs }];
    const error = describeError(thrown);
    if (meaning instanceof RetryAfter) return ["nack", { error, delayMs: meaning.delayMs }];
    return ["nack", { error, retry: !isFinal(meaning) }];
  }

  /** Stores checkpoints one after another, so that a repeated one never replaces a newer one. */
  #store(change: { value: unknown }): Promise<void> {
    const saved = Promise.resolve(this.#saves).then(async () => {
      await this.commit();
      const { receiptHandle } = this.#message;
      const checkpoint = writeCheckpoint({ ...this.#stored, ...change });
      const stop = await this.#reports.extend.add({ receiptHandle, checkpoint }, Infinity);
      if (stop) this.stop(stop);
      else Object.assign(this.#stored, change);
    });
    this.#saves = saved.catch((error: unknown) =>
      this.#queue.connection.warn(`job ${this.id} cannot save a checkpoint: ${String(error)}`),
    );
    return saved;
  }

  async #sendProgress(): Promise<void> {
    this.#isReporting = true;
    // If the handler now blocks, the keeper sends its later reports, which this one must not undo.
    await Promise.resolve();
    while (this.#progress && !this.#hasEnded) {
      const report = { receiptHandle: this.#message.receiptHandle, progress: this.#progress };
      const version = this.#progressBox?.version ?? 0;
      this.#progress = undefined;
      const stop = await this.#reports.extend.add(report, 0).catch(() => undefined);
      if (this.#progressBox) this.#progressBox.delivered = version;
      if (stop && !this.#hasEnded) this.stop(stop);
      await pause(PROGRESS_INTERVAL_MS);
    }
    this.#isReporting = false;
  }

  /** Lets the server send the jobs that a tick of 0.4.0 still stands for. */
  async #handOverTick(schedules: Definitions["schedules"]): Promise<Outcome> {
    const tick = decode(this.#message.body);
    const name = isObject(tick) ? String(tick.schedule) : "";
    if (!schedules.has(name)) return this.#leaveTickToOthers();
    try {
      await declare(this.#queue, schedules.values(), { tick });
      return ["ack", {}];
    } catch (error) {
      this.#queue.connection.warnRarely(`schedule ${name} is late, retrying: ${String(error)}`);
      return ["nack", { count: false, delayMs: SNOOZE_MS }];
    }
  }

  /** Unlike a job, the tick of a schedule that is gone ends without a failure. */
  #leaveTickToOthers(): Outcome {
    if (Date.now() >= (this.#stored.state.unknownSince ??= Date.now()) + ROLLOUT_MS) {
      return ["ack", {}];
    }
    const checkpoint = writeCheckpoint(this.#stored);
    const error = `a worker of ${this.#queue.name} has no schedule for ${this.id}`;
    return ["nack", { count: false, delayMs: SNOOZE_MS, error, checkpoint }];
  }

  /** During a rollout, another worker may know this job. The server decides how long it waits. */
  #leaveToOthers(lack: string): Outcome {
    const { connection, name } = this.#queue;
    const error = `a worker of ${name} has ${lack}`;
    connection.warnRarely(`${error}, and leaves the job to others for ten minutes`);
    return ["nack", { unknown: true, error }];
  }
}

/** Returns the outcome of a job that has not succeeded after its stop. */
export function outcomeOfStop({ reason, message }: Stopped): Outcome | undefined {
  if (reason === "shutdown") return undefined;
  return ["nack", reason === "cancelled" ? {} : { error: message }];
}
