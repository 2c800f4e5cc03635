import {
  fromFailure,
  hasCode,
  isQueueMissing,
  JobNotFound,
  Rejected,
  Unavailable,
  WaybillError,
} from "./errors.js";
import { readEvents } from "./events.js";
import { changeJobs, readWithMessage } from "./manage.js";
import { checkOptions } from "./options.js";
import { ABSENCE_CAUSES, isExpected, sentAt } from "./outbox.js";
import type { Output } from "./output.js";
import type { RemoteQueue } from "./remote-queue.js";
import { resultOf } from "./result.js";
import { type Status, statusOf } from "./status.js";
import { pause } from "./time.js";
import type * as wire from "./wire.js";

const WARN_AFTER_MS = 5000;
const OUTPUT_WAIT_MS = 10_000;

type JobEvent =
  ({ event: "status" | "end" } & wire.Job) | { event: "failure"; error: wire.Failure };

interface WaitOptions {
  /** Ends the wait with the signal's reason. The job goes on. */
  signal?: AbortSignal | undefined;
}

interface OutputOptions extends WaitOptions {
  /** With false, the output ends after what is stored. */
  follow?: boolean | undefined;
  /** The cursor of an earlier part, to go on behind it. */
  after?: string | undefined;
}

interface OutputPage {
  parts: Output[];
  next: string;
  more: boolean;
  ended: boolean;
}

/** Throws if the job that has the id or unique key of a send belongs to another function. */
export function checkFunction(tag: string | undefined, name: string): void {
  if (!tag || tag === name) return;
  const advice = `a queue's functions share them, so add a prefix such as "${name}/"`;
  throw new Rejected("KEY_CONFLICT", `a job of ${tag} has this id or unique key; ${advice}`);
}

/** A job that was sent. Each method throws `JobNotFound` if the server does not have it. */
export class Run<Result = unknown> {
  /** With this id, the function's `get` finds the job in any process. */
  readonly id: string;
  readonly #queue: RemoteQueue;
  /** The time of a send in a transaction, until the server is known to have the job. */
  #sentAt: number | undefined;
  /** The function of such a send with an id of the caller's own, which another job may have. */
  readonly #function: string | undefined;

  /** @internal */
  constructor(queue: RemoteQueue, id: string, sentAtMs = sentAt(id), functionName?: string) {
    this.#function = functionName;
    this.#queue = queue;
    this.#sentAt = sentAtMs;
    this.id = id;
  }

  /** Waits for the job's end, through outages. Returns its result, or throws `JobFailed`. */
  async result(options: WaitOptions = {}): Promise<Result> {
    checkOptions(options, ["signal"]);
    if (this.#sentAt !== undefined) await this.#arrive(Infinity, options.signal);
    return resultOf(this.id, await this.#queue.ends.wait(this.id, options.signal)) as Result;
  }

  /** Returns the job's current status. Its `arguments` need a worker's permissions. */
  async status(options: { arguments?: boolean | undefined } = {}): Promise<Status> {
    if (this.#sentAt !== undefined) await this.#arrive(this.#queue.connection.timeoutMs);
    const job = await (options?.arguments
      ? readWithMessage(this.#queue, this.id)
      : this.#queue.statuses.add(this.id));
    if (!job) throw new JobNotFound(this.id);
    return statusOf(job);
  }

  /** Ends the job's delay, backoff or snooze now. Returns false if it has none. */
  async retry(): Promise<boolean> {
    const { state } = await this.status();
    const action = state === "scheduled" ? "run" : "retry";
    return (await changeJobs(this.#queue, action, { id: this.id })) > 0;
  }

  /** Lets a failed or expired job begin again at its first attempt. Returns false for any other. */
  async redrive(): Promise<boolean> {
    if (this.#sentAt !== undefined) await this.#arrive(this.#queue.connection.timeoutMs);
    if ((await changeJobs(this.#queue, "redrive", { id: this.id })) > 0) return true;
    await this.status();
    return false;
  }

  /** Yields the status at once and at each change, through outages. The last one is the end. */
  async *follow(options: WaitOptions = {}): AsyncGenerator<Status, void> {
    checkOptions(options, ["signal"]);
    const { signal } = options;
    const { connection } = this.#queue;
    if (this.#sentAt !== undefined) await this.#arrive(Infinity, signal);
    for (let failures = 0; ; failures++) {
      try {
        for await (const event of readEvents<JobEvent>(connection.target, `${this.#path}/events`, {
          signal,
        })) {
          if (event.event === "failure") throw fromFailure(event.error);
          if (event.event === "status" || event.event === "end") yield statusOf(event);
          if (event.event === "end") return;
          failures = 0;
        }
        throw new Unavailable("the server has closed a job's stream");
      } catch (error) {
        await connection.backOff(this.#explain(error), failures, signal);
      }
    }
  }

  /** Yields what the job has written, and then what it writes, until it has ended. */
  async *output(options: OutputOptions = {}): AsyncGenerator<Output, void> {
    checkOptions(options, ["follow", "after", "signal"]);
    const { follow = true, signal } = options;
    const { connection } = this.#queue;
    const waitMs = follow ? OUTPUT_WAIT_MS : 0;
    // Without a signal, a call would be repeated only for the client's timeout.
    const until = follow ? (signal ?? new AbortController().signal) : undefined;
    if (this.#sentAt !== undefined) {
      await this.#arrive(follow ? Infinity : connection.timeoutMs, signal);
    }
    for (let after = options.after ?? ""; ;) {
      const path = `${this.#path}/output?waitMs=${waitMs}&after=${encodeURIComponent(after)}`;
      const read = () =>
        connection.request<OutputPage>(path, undefined, { method: "GET", waitMs, signal });
      const page = await connection.repeat(read, until).catch((error: unknown) => {
        throw this.#explain(error);
      });
      yield* page.parts;
      if (page.ended || !(follow || page.more)) return;
      after = page.next;
    }
  }

  /** Cancels the job and its descendants. Returns false if the job had already ended. */
  async cancel(): Promise<boolean> {
    if (this.#sentAt !== undefined) await this.#arrive(this.#queue.connection.timeoutMs);
    return this.#cancel();
  }

  /** Returns once no relay has to send the job any more. */
  async #arrive(patienceMs: number, signal?: AbortSignal): Promise<void> {
    if (!this.id) {
      throw new WaybillError(
        "a job with a unique key has no id if it is sent in a transaction, because an unfinished " +
          "job may stand in for it; use the option id instead",
      );
    }
    const { connection } = this.#queue;
    const look = () => this.#queue.read({ ids: [this.id], results: false }, signal);
    // Without a signal, a call would be repeated only for the client's timeout.
    const until = patienceMs === Infinity ? (signal ?? new AbortController().signal) : undefined;
    const since = performance.now();
    let hasWarned = false;
    while (isExpected(this.#sentAt) && (await connection.repeat(look, until)).jobs.length === 0) {
      const waitedMs = performance.now() - since;
      if (waitedMs >= patienceMs) throw new JobNotFound(this.id, ABSENCE_CAUSES);
      if (waitedMs > WARN_AFTER_MS && !hasWarned) {
        hasWarned = true;
        connection.warn(`still waiting for job ${this.id} to reach the server: ${ABSENCE_CAUSES}`);
      }
      await pause(Math.min(Math.max(waitedMs / 2, 10), 1000), signal);
      signal?.throwIfAborted();
    }
    if (this.#function !== undefined) {
      checkFunction(await connection.repeat(() => this.#readTag(signal), until), this.#function);
    }
    this.#sentAt = undefined;
  }

  /** A list of statuses lacks the tags of unfinished jobs. */
  async #readTag(signal?: AbortSignal): Promise<string | undefined> {
    const options = { method: "GET", signal } as const;
    try {
      return (await this.#queue.connection.request<wire.Job>(this.#path, undefined, options)).tag;
    } catch (error) {
      throw this.#explain(error);
    }
  }

  async #cancel(): Promise<boolean> {
    const { connection } = this.#queue;
    let before: wire.Job;
    try {
      before = await connection.repeat(() => connection.request(`${this.#path}/cancel`, {}));
    } catch (error) {
      // The request has no field that could be invalid, so this code means that it is too late.
      if (hasCode(error, "BAD_REQUEST")) return false;
      throw this.#explain(error);
    }
    return before.state !== "cancelled";
  }

  get #path(): string {
    return `${this.#queue.path}/jobs/${encodeURIComponent(this.id)}`;
  }

  #explain(error: unknown): unknown {
    const isMissing = isQueueMissing(error) || hasCode(error, "NOT_FOUND", "MESSAGE_NOT_FOUND");
    return isMissing ? new JobNotFound(this.id) : error;
  }
}
