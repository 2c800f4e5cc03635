import { once, setMaxListeners } from "node:events";
import { POLL_MS } from "../connection.js";
import type { ServedQueue, Source } from "../delivery.js";
import { isQueueMissing, Rejected, Stopped, WaybillError } from "../errors.js";
import { randomId } from "../message.js";
import type { RemoteQueue } from "../remote-queue.js";
import { newReports, type Outcome, settle } from "../reports.js";
import { pause, TIMER_MS_MAX } from "../time.js";
import type * as wire from "../wire.js";
import type { SessionEvent } from "./keeper-messages.js";
import { Keeper } from "./keeper.js";
import { CLEANUP_MS } from "./limits.js";
import type { Config } from "./options.js";
import { type Attempt, LocalRunner, type Runner } from "./runner.js";
import { newWorkerName, Session } from "./session.js";
import { listenToSignals, SIGNALS } from "./signals.js";
import { Supervisor } from "./supervisor.js";
import { type Turn, Turns } from "./turns.js";

const ECHO_MS = 500;
const EXIT_MS = 2000;
/** A report to a broker that is down must not hold up the jobs of the others. */
const REPORT_WAIT_MS = 1000;
const STOP_BEFORE_END_MS = 15_000;
const PLAN_INTERVAL_MS = 300_000;
const IDLE_WAIT_MS_MIN = 100;
const RELEASE: Outcome = ["nack", { count: false, delayMs: 0 }];

/** A job that counts towards the concurrency. */
interface RunningJob {
  queue: RemoteQueue;
  message: wire.Received;
  attempt: Attempt | undefined;
  /** Set from the job's first stop on. */
  timer?: NodeJS.Timeout;
}

/** Receives from its queues as many jobs as it can begin, until it is asked to stop. */
export class Worker {
  readonly #end = new AbortController();
  readonly #name: string;
  readonly #sources: Source[];
  readonly #sessions: Session[] = [];
  readonly #turns: Turns;
  readonly #running = new Set<RunningJob>();
  /** Those of them that have ignored a stop. Their leases are gone, so no drain waits for them. */
  readonly #hung = new Set<RunningJob>();
  /** Those of the hung jobs that are also past their timeout, and may never return. */
  readonly #stuck = new Set<RunningJob>();
  readonly #disconnected = new Set<RemoteQueue>();
  #keeper?: Keeper;
  #runner?: Runner;
  #state: "starting" | "working" | "draining" | "stopping" = "starting";
  #failure?: Error;
  #begunJobs = 0;
  #idleSince = 0;
  #unsettled = 0;
  #lastAck?: Promise<void>;
  #isPlanned = false;

  constructor(
    queues: readonly ServedQueue[],
    private readonly config: Config,
  ) {
    const { signal } = this.#end;
    setMaxListeners(0, signal);
    this.#name = newWorkerName(queues.length);
    this.#sources = queues.map((served) => ({
      ...served,
      reports: newReports(served.queue.connection, signal),
    }));
    this.#turns = new Turns(queues.length, config.concurrency, POLL_MS);
  }

  async run(): Promise<void> {
    const { signal, drainTimeoutMs } = this.config;
    if (signal?.aborted) return;
    let first: { cause: unknown; at: number } | undefined;
    const onSignal = (cause: unknown) => {
      if (!first && !signal && this.#running.size > 0 && drainTimeoutMs > 0) {
        this.#log("finishes its running jobs; interrupt again to stop them");
      }
      first ??= { cause, at: performance.now() };
      // `npm start` passes on a Ctrl-C that this process has also got from the terminal.
      if (cause === first.cause && performance.now() < first.at + ECHO_MS) this.#drain();
      else this.#stopJobs();
    };
    signal?.addEventListener("abort", onSignal);
    const stopListening = signal ? undefined : listenToSignals(onSignal);

    this.#start().catch(this.#fail);
    await once(this.#end.signal, "abort");
    for (const { timer } of this.#running) clearTimeout(timer);
    // The runner comes first: it kills its jobs before the sessions release them.
    await Promise.all([this.#runner?.close(), ...this.#sessions.map((session) => session.close())]);
    await this.#keeper?.leave(this.#fail);

    signal?.removeEventListener("abort", onSignal);
    stopListening?.();
    if (this.#failure) throw this.#failure;
    if (first && !signal) setTimeout(() => this.#logLateExit(), EXIT_MS).unref();
  }

  /** The worker has caught a signal that would have ended, say, a web server in this process. */
  #logLateExit(): void {
    if (SIGNALS.some((name) => process.listenerCount(name) > 0)) return;
    this.#log("has stopped, but its process goes on; close your servers and pools after work()");
  }

  get #queueNames(): string {
    return this.#sources.map(({ queue }) => queue.name).join(", ");
  }

  #log(text: string): void {
    this.#sources[0]?.queue.connection.warn(`a worker of ${this.#queueNames} ${text}`);
  }

  async #start(): Promise<void> {
    const { signal } = this.#end;
    for (const { queue } of this.#sources) {
      await queue.connection.repeat(() => queue.create(signal), signal);
    }
    if (this.#state !== "starting") return;
    const keeper = (this.#keeper = Keeper.join(this.#fail));
    this.#runner = this.#newRunner(keeper);
    await this.#runner.start();
    if (this.#state !== "starting") return;
    for (const [index, source] of this.#sources.entries()) this.#openSession(keeper, source, index);
    while (!signal.aborted) {
      for (const { queue, definitions } of this.#sources) {
        for (const schedule of definitions.schedules.values()) {
          await queue.connection.repeat(() => schedule.plan(queue), signal);
        }
      }
      await pause(PLAN_INTERVAL_MS, signal);
      for (const { queue } of this.#sources) void queue.refreshSettings(signal);
    }
  }

  #newRunner(keeper: Keeper): Runner {
    const { children, concurrency } = this.config;
    if (children) {
      return new Supervisor(this.#sources, children, {
        onChange: () => this.#plan(),
        onError: this.#fail,
        log: (text) => this.#log(text),
      });
    }
    for (const source of this.#sources) source.keeper = keeper;
    return new LocalRunner(this.#sources, concurrency, keeper);
  }

  #openSession(keeper: Keeper, { queue, definitions }: Source, index: number): void {
    const { functions, schedules } = definitions;
    if (schedules.size === 0 && ![...functions.values()].some((target) => target.hasHandler)) {
      queue.connection.warn(`a worker of ${queue.name} has no handlers; import the jobs first`);
    }
    // The server takes a session's name for one queue only.
    const name = this.#sources.length === 1 ? this.#name : `${this.#name}.${index}`;
    const onEvent = (event: SessionEvent) => this.#onEvent(queue, index, event);
    this.#sessions.push(new Session(keeper, queue, name, this.config.concurrency, onEvent));
  }

  #onEvent(queue: RemoteQueue, index: number, event: SessionEvent): void {
    if (event.event === "ready") {
      this.#onReady(queue, index);
    } else if (event.event === "stop") {
      for (const job of this.#running) {
        if (job.queue === queue && job.message.delivery === event.delivery) {
          this.#stop(job, event.reason);
        }
      }
    } else if (event.event === "drain") {
      this.#drain();
    } else if (event.event === "ending") {
      const leftMs = event.receivedAt + event.inMs - Date.now();
      this.#after(leftMs - STOP_BEFORE_END_MS, () => this.#stopJobs());
    } else if (event.event === "broken") {
      this.#disconnected.add(queue);
      if (event.code && !isQueueMissing(event)) this.#fail(new Rejected(event.code, event.message));
      else queue.connection.warnRarely(`retrying: ${event.message}`);
    }
  }

  #onReady(queue: RemoteQueue, index: number): void {
    const { connection, name } = queue;
    const wasDisconnected = this.#disconnected.delete(queue);
    if (this.#state === "starting") {
      this.#state = "working";
      this.#idleSince = performance.now();
    }
    if (this.#state === "working" && this.#turns.open(index)) {
      connection.warn(`worker ${this.#name} works on queue ${name}`);
      this.#plan();
    } else if (wasDisconnected) {
      connection.warnRarely(`a worker of ${name} is connected again`);
    }
  }

  #stop(job: RunningJob, reason: Stopped["reason"]): void {
    job.attempt?.stop(reason);
    job.timer ??= setTimeout(() => this.#onIgnoredStop(job, reason), CLEANUP_MS);
  }

  #onIgnoredStop(job: RunningJob, reason: Stopped["reason"]): void {
    const { queue, message, attempt } = job;
    const problem = `job ${message.messageId} ignores its stop (${reason})`;
    if (attempt?.kill) {
      queue.connection.warn(`${problem}, so its process is killed`);
      return attempt.kill();
    }
    this.#hung.add(job);
    const advice = "no job takes its place until it returns, so make it obey job.signal";
    queue.connection.warn(`${problem}; ${advice}`);
    // Many sound handlers never read their signal, and a cancel must not end their worker.
    // So such a job gets the time that it could have taken without the cancel.
    const patienceMs = reason === "timeout" ? 0 : Math.min(queue.jobTimeoutMs, TIMER_MS_MAX);
    job.timer = setTimeout(() => this.#onStuck(job), patienceMs);
    this.#plan();
  }

  #onStuck(job: RunningJob): void {
    this.#stuck.add(job);
    const share = `${this.#stuck.size} of ${this.config.concurrency}`;
    this.#log(`has ${share} slots stuck, the latest with job ${job.message.messageId}`);
    this.#plan();
  }

  /** Acts once on all that this turn of the event loop has changed. */
  #plan(): void {
    if (this.#isPlanned) return;
    this.#isPlanned = true;
    process.nextTick(() => {
      this.#isPlanned = false;
      if (this.#state === "starting") return;
      if (this.#state === "working") this.#work();
      else if (this.#running.size + this.#unsettled === this.#hung.size) this.#finish();
    });
  }

  #work(): void {
    const { concurrency, maxJobs, maxIdleMs } = this.config;
    const isIdle = this.#running.size === this.#stuck.size;
    const isDone =
      isIdle &&
      (this.#begunJobs >= maxJobs || this.#turns.wereEmptyAfter(this.#idleSince + maxIdleMs));
    if (this.#stuck.size > 0 && (isDone || this.#stuck.size >= concurrency)) {
      const ids = [...this.#stuck].slice(0, 10).map(({ message }) => message.messageId);
      const advice = "make them obey job.signal, or use the option processes, which ends them";
      return this.#fail(
        new WaybillError(`the worker has only stuck jobs (${ids.join(", ")}); ${advice}`),
      );
    }
    if (isDone) return this.#drain();

    const now = performance.now();
    // Each slot may ask for its next job while one outcome is in flight.
    const busy = this.#running.size + Math.max(0, this.#unsettled - concurrency);
    const capacity = Math.min(concurrency, this.#runner?.capacity ?? 0);
    const slots = Math.min(capacity - busy, maxJobs - this.#begunJobs);
    const idleLeftMs = isIdle ? this.#idleSince + maxIdleMs - now : maxIdleMs;
    const waitMsMax = Math.max(Math.ceil(idleLeftMs), IDLE_WAIT_MS_MIN);
    for (let turn; (turn = this.#turns.begin(slots, now));) {
      this.#receive(turn, Math.min(turn.waitMs, waitMsMax)).catch(this.#fail);
    }
  }

  async #receive(turn: Turn, waitMs: number): Promise<void> {
    const source = this.#sources[turn.index] as Source;
    const { queue } = source;
    const { signal } = this.#end;
    const session = this.#sessions[turn.index]?.name;
    const request = { max: turn.max, waitMs, session, attemptId: randomId() };
    const earlierAck = this.#lastAck;
    const messages = await queue.connection.repeat(() => queue.receive(request, signal), signal);
    // A new job may block or kill the process, and must not take a finished one with it.
    if (earlierAck && this.#unsettled > 0) await atMost(REPORT_WAIT_MS, earlierAck);
    this.#turns.end(turn, messages.length, performance.now());
    for (const message of messages) void this.#process(source, message);
    this.#plan();
  }

  async #process(source: Source, message: wire.Received): Promise<void> {
    // A drain lets its polls end: the jobs of an aborted one could stay leased for hours.
    const attempt = this.#state === "working" ? this.#runner?.accept(source, message) : undefined;
    const job: RunningJob = { queue: source.queue, message, attempt, timer: undefined };
    this.#running.add(job);
    if (attempt) this.#begunJobs++;
    try {
      const outcome = attempt ? await attempt.run() : RELEASE;
      if (outcome?.[0] === "ack") this.#lastAck = this.#report(source, message, outcome);
      // The server should know of a failure before it chooses this worker's next job.
      else if (outcome) await atMost(REPORT_WAIT_MS, this.#report(source, message, outcome));
    } catch (error) {
      this.#fail(error);
    }
    attempt?.release?.();
    this.#running.delete(job);
    if (job.timer) {
      clearTimeout(job.timer);
      this.#hung.delete(job);
      this.#stuck.delete(job);
    }
    if (this.config.maxIdleMs < Infinity) this.#idleSince = performance.now();
    this.#plan();
  }

  async #report(
    { queue, reports }: Source,
    message: wire.Received,
    outcome: Outcome,
  ): Promise<void> {
    this.#unsettled++;
    await settle(queue, reports, message, outcome).catch(this.#fail);
    this.#unsettled--;
    this.#plan();
  }

  readonly #fail = (error: unknown): void => {
    if (this.#end.signal.aborted || this.#failure) return;
    this.#failure = error as Error;
    this.#log(`finishes its jobs and stops: ${String(error)}`);
    this.#drain();
  };

  #drain(): void {
    if (this.#state === "draining" || this.#state === "stopping") return;
    this.#state = "draining";
    this.#runner?.drain?.();
    this.#after(this.config.drainTimeoutMs, () => this.#stopJobs());
    this.#plan();
  }

  #stopJobs(): void {
    if (this.#state === "stopping") return;
    this.#state = "stopping";
    this.#runner?.drain?.();
    for (const { attempt } of this.#running) attempt?.stop("shutdown");
    this.#after(CLEANUP_MS, () => {
      const count = this.#running.size + this.#unsettled;
      this.#sources[0]?.queue.connection.warn(
        `${count} jobs of ${this.#queueNames} have not ended in time, and will run again`,
      );
      this.#finish();
    });
    this.#plan();
  }

  #finish(): void {
    this.#end.abort(new Stopped("shutdown"));
  }

  #after(ms: number, action: () => void): void {
    const { signal } = this.#end;
    if (ms <= TIMER_MS_MAX) {
      void pause(Math.max(ms, 0), signal).then(() => signal.aborted || action());
    }
  }
}

function atMost(ms: number, wait: Promise<void>): Promise<void> {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, ms);
    void wait.then(() => {
      clearTimeout(timer);
      resolve();
    });
  });
}
