// Schedules, which the server holds and fires.
import type { Call, Owner } from "./call.js";
import { checkCron } from "./cron.js";
import { hasCode, Rejected } from "./errors.js";
import { checkCall, checkName, randomId } from "./message.js";
import { checkOptions } from "./options.js";
import type { Method, RemoteQueue } from "./remote-queue.js";
import { pause } from "./time.js";

export const TICK_PROPERTY = "waybill-tick";
/** The libraries of 0.4.0 stored each planned time as a job with this tag, up to a year ahead. */
export const OLD_TICK_TAG = "waybill.tick";
const LIST_INTERVAL_MS = 60_000;
const RETRY_MS = 10_000;
const PAGE_SCHEDULES = 500;

/** The options of a schedule. */
export interface ScheduleOptions {
  /** An IANA name; by default UTC. */
  timezone?: string | undefined;
  /** `skip` sends no job while the last one is unfinished. */
  overlap?: "allow" | "skip" | undefined;
  /** After a pause, one job runs (the default), up to 100, or none that is five minutes late. */
  missed?: "latest" | "all" | "none" | undefined;
  /** Tells several schedules of one function apart; by default the function's name. */
  name?: string | undefined;
}

/** The options of `schedules.put`. */
export interface PutScheduleOptions extends Omit<ScheduleOptions, "name"> {
  /** Without a value, a pause stays as it is. */
  paused?: boolean | undefined;
}

/** A schedule as the server has it. The result of a change has nothing about jobs. */
export interface Schedule {
  name: string;
  cron: string;
  timezone: string;
  overlap: "allow" | "skip";
  missed: "latest" | "all" | "none";
  paused: boolean;
  /** Where it is defined: by a call or a command, in workers' code, or in a JobQueue. */
  owner: "api" | "code" | "operator";
  /** The next three planned times, unless it is paused. */
  next: Date[];
  /** The name of the function that its jobs call. */
  function: string | undefined;
  /** Its newest job. The state is missing if the server no longer knows it. */
  lastJob: { id: string; state: string | undefined } | undefined;
  /** Why it is late. */
  error: string | undefined;
}

type WireSchedule = Omit<Schedule, "next" | "function" | "lastJob"> & {
  next: number[];
  job?: { tag?: string };
  lastJob?: { messageId: string; state?: string };
};

/** @internal A schedule in code. */
export interface Declared {
  name: string;
  settings: PutScheduleOptions & { cron: string; job: object };
  target: Owner;
}

/** Checks what needs no server, and returns the definition as the server takes it. */
function settingsOf(cron: string, call: Call, options: PutScheduleOptions): Declared["settings"] {
  const { timezone = "UTC", overlap = "allow", missed = "latest", paused } = options;
  checkCall(call);
  if (!["allow", "skip"].includes(overlap) || !["latest", "all", "none"].includes(missed)) {
    throw new TypeError("overlap must be allow or skip, and missed must be latest, all or none");
  }
  if (cron.trim().split(/\s+/).length !== 5) {
    throw new TypeError(`the schedule "${cron}" needs five fields, as in "30 2 * * *"`);
  }
  const job = { ...call.message, messageId: undefined };
  return { cron, timezone, overlap, missed, paused, job };
}

/** @internal */
export function define(queue: Owner, cron: string, call: Call, options: ScheduleOptions): Declared {
  checkOptions(options, ["timezone", "overlap", "missed", "name"]);
  const settings = settingsOf(cron, call, options);
  checkCron(cron);
  const name = checkName(options.name ?? call.target.name);
  // This throws for an unknown zone, and gives an IANA name for one that only Node knows.
  const { timeZone } = new Intl.DateTimeFormat("en", {
    timeZone: settings.timezone,
  }).resolvedOptions();
  if (!settings.timezone?.includes("/")) settings.timezone = timeZone;
  settings.cron = withEitherDay(cron);
  if (settings.cron !== cron) {
    queue.warnOnce(`the schedule ${name} keeps its days as "${settings.cron}"; write it that way`);
  }
  return { name, settings, target: call.target.queue };
}

/**
 * In a schedule in code, a day with a step beside a weekday has always meant either of the two. The
 * server follows Debian's cron, which takes both if one begins with a star. A range avoids that.
 */
function withEitherDay(cron: string): string {
  const [minute, hour, day = "", month, weekday = ""] = cron.trim().split(/\s+/);
  const step = /^[*?](?=\/)/;
  const isEvery = (field: string) => /^[*?](,|$)/.test(field);
  if (weekday.startsWith("+") || isEvery(day) || isEvery(weekday)) return cron;
  if (!step.test(day) && !step.test(weekday)) return cron;
  return [minute, hour, day.replace(step, "1-31"), month, weekday.replace(step, "0-6")].join(" ");
}

/** @internal Makes one try to state all schedules of this code. */
export async function declare(
  queue: RemoteQueue,
  declared: Iterable<Declared>,
  more: { start?: boolean; tick?: unknown; worker?: string; leave?: boolean },
  signal?: AbortSignal,
): Promise<string[]> {
  const schedules = [];
  for (const { name, settings, target } of declared) {
    const isOwn = target.name === queue.name;
    if (!isOwn) await target.remote.create(signal);
    schedules.push({ name, settings, queue: isOwn ? undefined : target.name });
  }
  type Response = { warnings: string[] };
  return (await queue.callSchedules<Response>("PUT", "", { schedules, ...more }, signal)).warnings;
}

/**
 * @internal Repeats a worker's list. An empty one matters too: it ends those of older code.
 *
 * A worker may finish its last job hours after a deploy, so it withdraws its list when it drains.
 * The signal of `nextReopening` aborts when a broken stream is open again.
 */
export async function keepDeclared(
  queue: RemoteQueue,
  schedules: Map<string, Declared>,
  worker: {
    session: string;
    signal: AbortSignal;
    draining: AbortSignal;
    nextReopening: () => AbortSignal;
  },
  onTried: () => void,
): Promise<void> {
  const { session, signal, draining, nextReopening } = worker;
  let reopening = nextReopening();
  let areSettingsDue = false;
  let stated: Declared[] | undefined;
  let logged: string[] = [];
  while (!draining.aborted) {
    const list = [...schedules.values()];
    // A module that is reloaded replaces its schedules.
    const start = !stated || list.some((schedule) => !stated?.includes(schedule));
    let warnings: string[] = [];
    let pauseMs = LIST_INTERVAL_MS;
    try {
      warnings = await declare(queue, list, { start, worker: session }, signal);
      stated = list;
    } catch (error) {
      if (list.length > 0 && !signal.aborted) {
        // If the same list was accepted before, only the server has changed.
        if (start && hasCode(error, "INVALID_SCHEDULE", "BAD_REQUEST", "FORBIDDEN")) throw error;
        warnings = [`cannot state the schedules of ${queue.name}, retrying: ${String(error)}`];
        pauseMs = RETRY_MS;
      }
    }
    for (const warning of warnings) if (!logged.includes(warning)) queue.connection.warn(warning);
    logged = warnings;
    onTried();
    await pause(areSettingsDue ? RETRY_MS : pauseMs, AbortSignal.any([draining, reopening]));
    areSettingsDue ||= reopening.aborted;
    reopening = nextReopening();
    // The server may have lost its data, and a sender may have created the queue again.
    if (areSettingsDue && !draining.aborted) areSettingsDue = !(await queue.restate(draining));
  }
  // Without this call, the list ends with the session, or when the next one is overdue.
  if (signal.aborted) return;
  await declare(queue, [], { worker: session, leave: true }, signal).catch(() => undefined);
}

/**
 * The schedules of a queue. Any process can change them, and they fire without a worker.
 *
 * `pause`, `resume` and `run` throw `Rejected` with the code `SCHEDULE_NOT_FOUND` for an unknown
 * name. `put` and `delete` throw `SCHEDULE_CONFLICT` for a schedule of code or of a JobQueue.
 */
export class Schedules {
  readonly #queue: Owner;

  /** @internal */
  constructor(queue: Owner) {
    this.#queue = queue;
  }

  /** Creates or replaces a schedule, which lasts until it is deleted. */
  async put(
    name: string,
    expression: string,
    call: Call,
    options: PutScheduleOptions = {},
  ): Promise<Schedule> {
    checkOptions(options, ["timezone", "overlap", "missed", "paused"]);
    const settings = settingsOf(expression, call, options);
    if (call.target.queue.name !== this.#queue.name) {
      throw new TypeError(`the job belongs to queue ${call.target.queue.name}; schedule it there`);
    }
    return scheduleOf(await this.#call("PUT", pathOf(name), settings));
  }

  /** Returns a schedule, or `undefined` if there is none of this name. */
  async get(name: string): Promise<Schedule | undefined> {
    try {
      return scheduleOf(await this.#call("GET", pathOf(name)));
    } catch (error) {
      if (error instanceof Rejected && error.code === "SCHEDULE_NOT_FOUND") return undefined;
      throw error;
    }
  }

  /** Yields all schedules by name, also those of code and of a JobQueue. */
  async *list(): AsyncGenerator<Schedule, void> {
    type Page = { schedules: WireSchedule[]; next?: string };
    const query = new URLSearchParams({ max: String(PAGE_SCHEDULES) });
    for (;;) {
      const page = await this.#call<Page>("GET", `?${query.toString()}`);
      yield* page.schedules.map(scheduleOf);
      if (!page.next) return;
      query.set("cursor", page.next);
    }
  }

  /** Lets the planned times pass without a job. */
  async pause(name: string): Promise<Schedule> {
    return scheduleOf(await this.#call("POST", `${pathOf(name)}/pause`, {}));
  }

  /** Sends jobs again, from the next planned time on. */
  async resume(name: string): Promise<Schedule> {
    return scheduleOf(await this.#call("POST", `${pathOf(name)}/resume`, {}));
  }

  /**
   * Sends the job now, and returns its id. The planned times stay as they are.
   *
   * With the overlap `skip`, it returns the id of an unfinished job instead, if there is one.
   */
  async run(name: string): Promise<string> {
    // With its own id, a repeated call sends no second job.
    const body = { messageId: randomId() };
    return (await this.#call<{ messageId: string }>("POST", `${pathOf(name)}/run`, body)).messageId;
  }

  /** Deletes a schedule, and none of its jobs. Returns false if there was none. */
  async delete(name: string): Promise<boolean> {
    return (await this.#call<{ deleted: boolean }>("DELETE", pathOf(name))).deleted;
  }

  #call<Response = WireSchedule>(method: Method, path: string, body?: object): Promise<Response> {
    const { remote } = this.#queue;
    return remote.connection.repeat(() => remote.callSchedules<Response>(method, path, body));
  }
}

function pathOf(name: string): string {
  if (typeof name !== "string" || !name) throw new TypeError("a schedule needs a name");
  return `/${encodeURIComponent(name)}`;
}

function scheduleOf({ next, job, lastJob, error, ...fields }: WireSchedule): Schedule {
  return {
    ...fields,
    next: next.map((time) => new Date(time)),
    function: job?.tag,
    lastJob: lastJob && { id: lastJob.messageId, state: lastJob.state },
    error,
  };
}
