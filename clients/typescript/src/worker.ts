import { once, setMaxListeners } from "node:events";
import { POLL_MS } from "./connection.js";
import { type Definitions, Delivery } from "./delivery.js";
import { isQueueMissing, Rejected, Stopped } from "./errors.js";
import { randomId } from "./message.js";
import { checkOptions } from "./options.js";
import type { RemoteQueue } from "./remote-queue.js";
import { newReports, type Outcome, type Reports, settle } from "./reports.js";
import type { SessionEvent } from "./session-thread.js";
import { Session } from "./session.js";
import { pause, TIMER_MS_MAX } from "./time.js";
import type * as wire from "./wire.js";

const SIGNALS = ["SIGTERM", "SIGINT"] as const;
const ECHO_MS = 500;
const EXIT_MS = 2000;
const CONCURRENCY_MAX = 65_535;
/** The most jobs in one response. */
const RECEIVE_JOBS = 32;
const RECEIVES_MAX = 8;
/** A report to a broker that is down must not hold up the jobs of the others. */
const REPORT_WAIT_MS = 1000;
const STOP_BEFORE_END_MS = 15_000;
const CLEANUP_MS = 10_000;
const PLAN_INTERVAL_MS = 300_000;
const RELEASE: Outcome = ["nack", { count: false, delayMs: 0 }];

/** The options of a worker. */
export interface WorkOptions {
  /** The number of jobs that run at once; by default `WAYBILL_CONCURRENCY`, or 1. */
  concurrency?: number | undefined;
  /** Asks the worker to finish its jobs and return, in place of SIGTERM and SIGINT. */
  signal?: AbortSignal | undefined;
  /** Jobs that still run this long after that request are stopped; by default never. */
  drainTimeoutMs?: number | undefined;
}

/** Receives as many jobs as it can begin, until it is asked to stop. */
export class Worker {
  readonly #concurrency: number;
  readonly #drainTimeoutMs: number;
  readonly #signal?: AbortSignal;
  readonly #end = new AbortController();
  readonly #reports: Reports;
  /** The jobs that count towards the concurrency, with the names that `stop` events use. */
  readonly #running = new Map<Delivery, string | undefined>();
  /** Those of them that have ignored a stop. Their leases are gone, so no drain waits for them. */
  readonly #hung = new Set<Delivery>();
  #session?: Session;
  #state: "starting" | "working" | "draining" | "stopping" = "starting";
  #failure?: Error;
  #receives = 0;
  #requestedJobs = 0;
  #unsettled = 0;
  #lastAck?: Promise<void>;
  #isPlanned = false;
  #isDisconnected = false;

  constructor(
    private readonly queue: RemoteQueue,
    private readonly definitions: Definitions,
    options: WorkOptions,
  ) {
    checkOptions(options, ["concurrency", "signal", "drainTimeoutMs"]);
    const usual = Number(process.env.WAYBILL_CONCURRENCY || 1);
    const { concurrency = usual, signal, drainTimeoutMs = Infinity } = options;
    if (!Number.isInteger(concurrency) || concurrency < 1 || concurrency > CONCURRENCY_MAX) {
      throw new RangeError(`concurrency must be a whole number from 1 to ${CONCURRENCY_MAX}`);
    }
    if (!(drainTimeoutMs >= 0)) throw new RangeError("drainTimeoutMs must be 0 or more");
    this.#concurrency = concurrency;
    this.#drainTimeoutMs = drainTimeoutMs;
    this.#signal = signal;
    this.#reports = newReports(queue.connection, this.#end.signal);
    setMaxListeners(0, this.#end.signal);
  }

  async run(): Promise<void> {
    if (this.#signal?.aborted) return;
    let first: { cause: unknown; at: number } | undefined;
    const onSignal = (cause: unknown) => {
      if (!first && !this.#signal && this.#running.size > 0 && this.#drainTimeoutMs > 0) {
        this.#log("finishes its running jobs; interrupt again to stop them");
      }
      first ??= { cause, at: performance.now() };
      // `npm start` passes on a Ctrl-C that this process has also got from the terminal.
      if (cause === first.cause && performance.now() < first.at + ECHO_MS) this.#drain();
      else this.#stopJobs();
    };
    if (this.#signal) this.#signal.addEventListener("abort", onSignal);
    else for (const name of SIGNALS) process.on(name, onSignal);

    this.#start().catch(this.#fail);
    await once(this.#end.signal, "abort");
    await this.#session?.close();

    this.#signal?.removeEventListener("abort", onSignal);
    for (const name of SIGNALS) process.off(name, onSignal);
    if (this.#failure) throw this.#failure;
    if (first && !this.#signal) setTimeout(() => this.#logLateExit(), EXIT_MS).unref();
  }

  /** The worker has caught a signal that would have ended, say, a web server in this process. */
  #logLateExit(): void {
    if (SIGNALS.some((name) => process.listenerCount(name) > 0)) return;
    this.#log("has stopped, but its process goes on; close your servers and pools after work()");
  }

  #log(text: string): void {
    this.queue.connection.warn(`a worker of ${this.queue.name} ${text}`);
  }

  async #start(): Promise<void> {
    const { queue } = this;
    const { signal } = this.#end;
    await queue.connection.repeat(() => queue.create(signal), signal);
    await this.definitions.starts.run();
    if (this.#state !== "starting") return;
    const { functions, schedules } = this.definitions;
    if (schedules.size === 0 && ![...functions.values()].some((it) => it.hasHandler)) {
      this.#log("has no handlers; import the jobs first");
    }
    this.#session = new Session(
      queue,
      this.#concurrency,
      (event) => this.#onEvent(event),
      this.#fail,
    );
    while (!signal.aborted) {
      for (const schedule of schedules.values()) {
        await queue.connection.repeat(() => schedule.plan(queue), signal);
      }
      await pause(PLAN_INTERVAL_MS, signal);
    }
  }

  #onEvent(event: SessionEvent): void {
    if (event.event === "ready") {
      this.#onReady();
    } else if (event.event === "stop") {
      for (const [job, name] of this.#running) {
        if (name === event.delivery) this.#stop(job, event.reason);
      }
    } else if (event.event === "drain") {
      this.#drain();
    } else if (event.event === "ending") {
      const leftMs = event.receivedAt + event.inMs - Date.now();
      this.#after(leftMs - STOP_BEFORE_END_MS, () => this.#stopJobs());
    } else if (event.event === "broken") {
      this.#isDisconnected = true;
      if (event.code && !isQueueMissing(event)) this.#fail(new Rejected(event.code, event.message));
      else this.queue.connection.warnRarely(`retrying: ${event.message}`);
    }
  }

  #onReady(): void {
    const { connection, name } = this.queue;
    if (this.#state === "starting") {
      connection.warn(`worker ${this.#session?.name} works on queue ${name}`);
      this.#state = "working";
      this.#plan();
    } else if (this.#isDisconnected) {
      connection.warnRarely(`a worker of ${name} is connected again`);
    }
    this.#isDisconnected = false;
  }

  #stop(job: Delivery, reason: Stopped["reason"]): void {
    job.stop(reason);
    this.#after(CLEANUP_MS, () => {
      if (!this.#running.has(job) || this.#hung.has(job)) return;
      this.#hung.add(job);
      const advice = "no job takes its place until it returns, so make it obey job.signal";
      this.queue.connection.warn(`job ${job.id} ignores its stop (${reason}); ${advice}`);
      this.#plan();
    });
  }

  /** Acts once on all that this turn of the event loop has changed. */
  #plan(): void {
    if (this.#isPlanned) return;
    this.#isPlanned = true;
    process.nextTick(() => {
      this.#isPlanned = false;
      if (this.#state === "working") this.#requestJobs();
      else if (this.#running.size + this.#unsettled === this.#hung.size) this.#finish();
    });
  }

  #requestJobs(): void {
    const receivesMax = Math.min(this.#concurrency / RECEIVE_JOBS, RECEIVES_MAX);
    // Each slot may ask for its next job while one outcome is in flight.
    const busy = this.#running.size + Math.max(0, this.#unsettled - this.#concurrency);
    while (this.#receives < receivesMax && busy + this.#requestedJobs < this.#concurrency) {
      this.#receive(Math.min(this.#concurrency - busy - this.#requestedJobs, RECEIVE_JOBS)).catch(
        this.#fail,
      );
    }
  }

  async #receive(max: number): Promise<void> {
    const { queue } = this;
    const { signal } = this.#end;
    const request = { max, waitMs: POLL_MS, session: this.#session?.name, attemptId: randomId() };
    const earlierAck = this.#lastAck;
    this.#receives++;
    this.#requestedJobs += max;
    const messages = await queue.connection.repeat(() => queue.receive(request, signal), signal);
    // A new job may block or kill the process, and must not take a finished one with it.
    if (earlierAck && this.#unsettled > 0) await atMost(REPORT_WAIT_MS, earlierAck);
    this.#receives--;
    this.#requestedJobs -= max;
    for (const message of messages) void this.#process(message);
    this.#plan();
  }

  async #process(message: wire.Received): Promise<void> {
    const job = new Delivery(this.queue, this.#reports, message, this.queue.isLastAttempt(message));
    this.#running.set(job, message.delivery);
    try {
      // A drain lets its polls end: the jobs of an aborted one could stay leased for hours.
      const outcome = this.#state === "working" ? await job.run(this.definitions) : RELEASE;
      if (outcome?.[0] === "ack") this.#lastAck = this.#report(message, outcome);
      // The server should know of a failure before it chooses this worker's next job.
      else if (outcome) await atMost(REPORT_WAIT_MS, this.#report(message, outcome));
    } catch (error) {
      this.#fail(error);
    }
    this.#running.delete(job);
    this.#hung.delete(job);
    this.#plan();
  }

  async #report(message: wire.Received, outcome: Outcome): Promise<void> {
    this.#unsettled++;
    await settle(this.queue, this.#reports, message, outcome).catch(this.#fail);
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
    this.#after(this.#drainTimeoutMs, () => this.#stopJobs());
    this.#plan();
  }

  #stopJobs(): void {
    if (this.#state === "stopping") return;
    this.#state = "stopping";
    for (const job of this.#running.keys()) job.stop("shutdown");
    this.#after(CLEANUP_MS, () => {
      const count = this.#running.size + this.#unsettled;
      this.queue.connection.warn(
        `${count} jobs of ${this.queue.name} have not ended in time, and will run again`,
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
