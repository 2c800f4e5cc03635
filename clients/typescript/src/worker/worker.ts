import { once, setMaxListeners } from "node:events";
import { outcomeOfStop, type ServedQueue, type Source } from "../delivery.js";
import { isQueueMissing, Rejected, Stopped, WaybillError } from "../errors.js";
import { randomId } from "../message.js";
import { lastWordsOf } from "../output.js";
import type { RemoteQueue } from "../remote-queue.js";
import { newReports, type Outcome, settle } from "../reports.js";
import { keepDeclared } from "../schedule.js";
import { pause, TIMER_MS_MAX } from "../time.js";
import type * as wire from "../wire.js";
import type { SessionEvent } from "./keeper-messages.js";
import { Keeper } from "./keeper.js";
import { CLEANUP_MS, RELEASE, STUCK } from "./limits.js";
import { acksPerRequest, NextJobs } from "./next-jobs.js";
import type { Config } from "./options.js";
import { type Receive, Receives } from "./receives.js";
import { type Attempt, LocalRunner, type Runner } from "./runner.js";
import { bySession, newWorkerName, Session } from "./session.js";
import { listenToSignals, SIGNALS } from "./signals.js";
import { Supervisor } from "./supervisor.js";

const ECHO_MS = 500;
const EXIT_MS = 2000;
/** A report to a broker that is down must not hold up the jobs of the others. */
const REPORT_WAIT_MS = 1000;
const STOP_BEFORE_END_MS = 15_000;
const REFRESH_INTERVAL_MS = 300_000;
const FIRST_LIST_MS = 1000;
const IDLE_WAIT_MS_MIN = 100;
const JOB_TIMEOUT_PROPERTY = "WAYBILL_JOB_TIMEOUT_MS";

/** A job that counts towards the concurrency. */
interface RunningJob {
  session: Session;
  source: Source;
  message: wire.Received;
  attempt: Attempt | undefined;
  /** The time that it has to end after a stop. */
  graceMs: number;
  /** Set from the job's first stop on. */
  timer?: NodeJS.Timeout;
}

/** Receives from its queues as many jobs as it can begin, until it is asked to stop. */
export class Worker {
  readonly #end = new AbortController();
  /** Aborted once the worker takes no more jobs. */
  readonly #draining = new AbortController();
  readonly #name: string;
  readonly #sources: Source[];
  readonly #sessions: Session[] = [];
  readonly #groups: Source[][];
  readonly #receives: Receives<Session>;
  readonly #running = new Set<RunningJob>();
  /** Those of them that have ignored a stop. Their leases are gone, so no drain waits for them. */
  readonly #hung = new Set<RunningJob>();
  /** Those of the hung jobs that have also outlasted their grace, and may never return. */
  readonly #stuck = new Set<RunningJob>();
  /** The outcomes that await their response, with their jobs. */
  readonly #unsettled = new Map<Outcome, wire.Received>();
  readonly #disconnected = new Set<Session>();
  /** By the name of a session. Each is aborted and dropped when a broken stream is open again. */
  readonly #reopenings = new Map<string, AbortController>();
  readonly #hasJobs = new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT));
  readonly #next = new NextJobs({
    reserve: (attemptId) => {
      const max = this.#state === "working" ? this.#receives.reserveNext(this.#slots()) : 0;
      return max > 0 ? this.#onlySession.next(max, attemptId) : undefined;
    },
    fill: ({ max }, messages) => {
      this.#receives.endNext(max);
      if (!this.#end.signal.aborted) this.#begin(this.#onlySession, messages);
    },
    repeat: ({ max, attemptId }) => {
      const receive = this.#receives.repeatNext(this.#onlySession, max);
      this.#receive(receive, 0, attemptId).catch(this.#fail);
    },
    onChange: () => this.#plan(),
  });
  #keeper?: Keeper;
  #runner?: Runner;
  #state: "starting" | "working" | "draining" | "stopping" = "starting";
  #failure?: Error;
  #begunJobs = 0;
  #idleSince = 0;
  #lastAck?: Promise<void>;
  #isPlanned = false;

  constructor(
    queues: readonly ServedQueue[],
    private readonly config: Config,
  ) {
    const { signal } = this.#end;
    setMaxListeners(0, signal, this.#draining.signal);
    const acks = { entriesMax: acksPerRequest(config.concurrency), post: this.#next.postAcks };
    this.#sources = queues.map((served) => ({
      ...served,
      reports: newReports(served.queue.connection, signal, acks),
    }));
    this.#groups = bySession(this.#sources);
    this.#name = newWorkerName(this.#groups.length);
    this.#receives = new Receives(this.#groups.length, config.concurrency);
  }

  /** `hangup` asks for a drain, and never counts as a second signal. */
  async run(hangup?: AbortSignal): Promise<void> {
    const { signal, drainTimeoutMs } = this.config;
    if (signal?.aborted || hangup?.aborted) return;
    hangup?.addEventListener("abort", () => this.#drain());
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

  get #onlySession(): Session {
    return this.#sessions[0] as Session;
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
    const draining = this.#draining.signal;
    const firstLists = this.#groups.flatMap((group, index) => {
      const session = this.#sessionName(index);
      const nextReopening = () => this.#nextReopening(session);
      const worker = { session, signal, draining, nextReopening };
      return group.map(
        ({ queue, definitions }) =>
          new Promise<void>((onTried) => {
            keepDeclared(queue, definitions.schedules, worker, onTried).catch(this.#fail);
          }),
      );
    });
    // The first list cancels the waiting jobs of schedules that this code has dropped or changed.
    await Promise.race([Promise.all(firstLists), pause(FIRST_LIST_MS, signal)]);
    if (this.#state !== "starting") return;
    for (const [index, group] of this.#groups.entries()) this.#openSession(keeper, group, index);
    while (!signal.aborted) {
      await pause(REFRESH_INTERVAL_MS, signal);
      for (const { queue } of this.#sources) void queue.refreshSettings(signal);
    }
  }

  #nextReopening(session: string): AbortSignal {
    const reopening = this.#reopenings.get(session) ?? new AbortController();
    this.#reopenings.set(session, reopening);
    return reopening.signal;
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

  #sessionName(index: number): string {
    return this.#groups.length === 1 ? this.#name : `${this.#name}.${index}`;
  }

  #openSession(keeper: Keeper, sources: Source[], index: number): void {
    for (const { queue, definitions } of sources) {
      const { functions, schedules } = definitions;
      if (schedules.size === 0 && ![...functions.values()].some((target) => target.hasHandler)) {
        queue.connection.warn(`a worker of ${queue.name} has no handlers; import the jobs first`);
      }
    }
    const session: Session = new Session(keeper, sources, {
      name: this.#sessionName(index),
      concurrency: this.config.concurrency,
      hasJobs: this.#hasJobs,
      onEvent: (event) => this.#onEvent(session, event),
    });
    this.#sessions.push(session);
  }

  #onEvent(session: Session, event: SessionEvent): void {
    if (event.event === "ready") {
      this.#onReady(session);
    } else if (event.event === "reopened") {
      this.#reopenings.get(session.name)?.abort();
      this.#reopenings.delete(session.name);
    } else if (event.event === "stop") {
      const job = this.#running
        .values()
        .find((other) => other.session === session && other.message.delivery === event.delivery);
      if (job) this.#stop(job, event.reason);
      else session.earlyStops.add(event.delivery, event.reason);
    } else if (event.event === "drain") {
      this.#drain();
    } else if (event.event === "ending") {
      const leftMs = event.receivedAt + event.inMs - Date.now();
      this.#after(leftMs - STOP_BEFORE_END_MS, () => this.#stopJobs());
    } else if (event.event === "broken") {
      this.#disconnected.add(session);
      if (event.code && !isQueueMissing(event)) this.#fail(new Rejected(event.code, event.message));
      else session.first.connection.warnRarely(`retrying: ${event.message}`);
    }
  }

  #onReady(session: Session): void {
    const wasDisconnected = this.#disconnected.delete(session);
    if (this.#state === "starting") {
      this.#state = "working";
      this.#idleSince = performance.now();
    }
    if (this.#state === "working" && this.#receives.open(session)) {
      for (const { queue } of session.sources.values()) {
        queue.connection.warn(`worker ${this.#name} works on queue ${queue.name}`);
      }
      this.#plan();
    } else if (wasDisconnected) {
      session.first.connection.warnRarely(`a worker of ${this.#queueNames} is connected again`);
    }
  }

  /** Many sound handlers never read their signal. They may still succeed late, or clean up. */
  #graceMs(queue: RemoteQueue, { properties }: wire.Received): number {
    const { stopTimeoutMs, children } = this.config;
    const ownMs = Number(properties[JOB_TIMEOUT_PROPERTY]);
    const timeoutMs = Math.min(ownMs > 0 ? ownMs : Infinity, queue.jobTimeoutMs);
    const usualMs = children ? CLEANUP_MS : Math.max(timeoutMs, CLEANUP_MS);
    return Math.min(stopTimeoutMs ?? usualMs, TIMER_MS_MAX);
  }

  #stop(job: RunningJob, reason: Stopped["reason"]): void {
    job.attempt?.stop(reason);
    const delayMs = Math.min(job.graceMs, CLEANUP_MS);
    job.timer ??= setTimeout(() => this.#onIgnoredStop(job, reason), delayMs);
  }

  #onIgnoredStop(job: RunningJob, reason: Stopped["reason"]): void {
    const { source, message, attempt } = job;
    const { connection } = source.queue;
    const problem = `job ${message.messageId} ignores its stop (${reason})`;
    const restMs = Math.max(job.graceMs - CLEANUP_MS, 0);
    this.#hung.add(job);
    if (attempt?.kill) {
      const when = restMs > 0 ? ` in ${restMs / 1000} s` : "";
      connection.warn(`${problem}, so its process is killed${when}`);
      job.timer = setTimeout(() => attempt.kill?.(), restMs);
    } else {
      const advice = "no job takes its place until it returns, so make it obey job.signal";
      connection.warn(`${problem}; ${advice}`);
      job.timer = setTimeout(() => this.#onStuck(job), restMs + CLEANUP_MS);
    }
    this.#plan();
  }

  #onStuck(job: RunningJob): void {
    this.#stuck.add(job);
    const share = `${this.#stuck.size} of ${this.config.concurrency}`;
    this.#log(`has ${share} slots stuck, the latest with job ${job.message.messageId}`);
    void this.#report(job, ["nack", STUCK]);
    this.#showStuck();
    this.#plan();
  }

  #showStuck(): void {
    for (const session of this.#sessions) session.setStuck(this.#stuck.size);
  }

  /** Acts once on all that this turn of the event loop has changed. */
  #plan(): void {
    if (this.#isPlanned) return;
    this.#isPlanned = true;
    process.nextTick(() => {
      this.#isPlanned = false;
      const hasJobs = this.#running.size + this.#unsettled.size > this.#hung.size;
      if (!hasJobs) this.#hasJobs[0] = 0;
      if (this.#state === "starting") return;
      if (this.#state === "working") this.#work();
      else if (!hasJobs) this.#finish();
    });
  }

  #work(): void {
    const { concurrency, maxJobs, maxIdleMs } = this.config;
    const isIdle = this.#running.size === this.#stuck.size;
    const isDone =
      isIdle &&
      !this.#next.isPending &&
      (this.#begunJobs >= maxJobs || this.#receives.wereEmptyAfter(this.#idleSince + maxIdleMs));
    if (this.#stuck.size > 0 && (isDone || this.#stuck.size >= concurrency)) {
      const ids = [...this.#stuck].slice(0, 10).map(({ message }) => message.messageId);
      const advice = "make them obey job.signal, or use the option processes, which ends them";
      return this.#fail(
        new WaybillError(`the worker has only stuck jobs (${ids.join(", ")}); ${advice}`),
      );
    }
    if (isDone) return this.#drain();

    const now = performance.now();
    const slots = this.#slots();
    const idleLeftMs = isIdle ? this.#idleSince + maxIdleMs - now : maxIdleMs;
    const waitMsMax = Math.max(Math.ceil(idleLeftMs), IDLE_WAIT_MS_MIN);
    for (let receive; (receive = this.#receives.begin(slots, now));) {
      this.#receive(receive, Math.min(receive.waitMs, waitMsMax)).catch(this.#fail);
    }
  }

  /** Returns the number of jobs that could begin, including those that are requested. */
  #slots(): number {
    const { concurrency, maxJobs } = this.config;
    // Each slot may ask for its next job while one outcome is in flight.
    const surplus = Math.max(0, this.#unsettled.size - concurrency);
    const busy = this.#running.size + this.#next.keptSlots + surplus;
    const capacity = Math.min(concurrency, this.#runner?.capacity ?? 0);
    return Math.min(capacity - busy, maxJobs - this.#begunJobs);
  }

  async #receive(receive: Receive<Session>, waitMs: number, attemptId = randomId()): Promise<void> {
    const { session, max } = receive;
    const { connection } = session.first;
    const { signal } = this.#end;
    const request = { max, waitMs, attemptId };
    const earlierAck = this.#lastAck;
    const messages = await connection.repeat(() => session.receive(request, signal), signal);
    // A new job may block or kill the process, and must not take a finished one with it.
    if (earlierAck && this.#unsettled.size > 0) await atMost(REPORT_WAIT_MS, earlierAck);
    this.#receives.end(receive, messages.length, performance.now());
    this.#begin(session, messages);
  }

  #begin(session: Session, messages: wire.Received[]): void {
    if (messages.length > 0) this.#hasJobs[0] = 1;
    for (const message of messages) void this.#process(session, message);
    this.#plan();
  }

  async #process(session: Session, message: wire.Received): Promise<void> {
    const source = session.sources.get(message.topic) as Source;
    const graceMs = this.#graceMs(source.queue, message);
    const earlyStop = session.earlyStops.take(message);
    // A drain lets its polls end: the jobs of an aborted one could stay leased for hours.
    const mayBegin = this.#state === "working" && !earlyStop;
    const attempt = mayBegin ? this.#runner?.accept(source, message, graceMs) : undefined;
    const job: RunningJob = { session, source, message, attempt, graceMs, timer: undefined };
    this.#running.add(job);
    if (attempt) this.#begunJobs++;
    try {
      const outcome = attempt ? await attempt.run() : outcomeOfUnbegun(earlyStop);
      const lastWords = lastWordsOf(message);
      if (outcome?.[0] === "ack" && !lastWords) {
        // Several sessions take turns at the slots, so none may keep them.
        if (this.#groups.length === 1) this.#next.keep(message);
        this.#lastAck = this.#report(job, outcome);
      } else if (outcome) {
        // The server should know of a failure before it chooses this worker's next job.
        await atMost(REPORT_WAIT_MS, this.#report(job, outcome));
      } else await lastWords;
    } catch (error) {
      this.#fail(error);
    }
    attempt?.release?.();
    this.#running.delete(job);
    if (job.timer) {
      clearTimeout(job.timer);
      this.#hung.delete(job);
      if (this.#stuck.delete(job)) this.#showStuck();
    }
    if (this.config.maxIdleMs < Infinity) this.#idleSince = performance.now();
    this.#plan();
  }

  async #report(job: RunningJob, outcome: Outcome): Promise<void> {
    const { queue, reports } = job.source;
    const { message } = job;
    this.#unsettled.set(outcome, message);
    const stop = await settle(queue, reports, message, outcome).catch(this.#fail);
    this.#unsettled.delete(outcome);
    if (stop && job.attempt && !job.timer) {
      const problem = "was cancelled or has lost its lease, so its outcome is void";
      queue.connection.warn(`job ${message.messageId} ${problem}`);
    }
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
    this.#draining.abort();
    this.#runner?.drain?.();
    this.#after(this.config.drainTimeoutMs, () => this.#stopJobs());
    this.#plan();
  }

  #stopJobs(): void {
    if (this.#state === "stopping") return;
    this.#state = "stopping";
    this.#draining.abort();
    this.#runner?.drain?.();
    for (const { attempt } of this.#running) attempt?.stop("shutdown");
    this.#after(CLEANUP_MS, () => {
      this.#logLeftJobs();
      this.#finish();
    });
    this.#plan();
  }

  #logLeftJobs(): void {
    const connection = this.#sources[0]?.queue.connection;
    const count = this.#running.size;
    if (count > 0) {
      connection?.warn(
        `${count} jobs of ${this.#queueNames} have not ended in time, and will run again`,
      );
    }
    for (const { messageId } of this.#unsettled.values()) {
      const problem = "the server has not confirmed its outcome, so it may run again or fail";
      connection?.warn(`job ${messageId} has ended, but ${problem}`);
    }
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

function outcomeOfUnbegun(stop: Stopped["reason"] | undefined): Outcome | undefined {
  return stop ? outcomeOfStop(new Stopped(stop)) : ["nack", RELEASE];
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
