// Schedules. Each planned time is a delayed job, a tick, whose id makes it exist only once.
import { Cron } from "croner";
import type { Call } from "./call.js";
import { decode, isObject } from "./json.js";
import { checkCall, checkName } from "./message.js";
import { checkOptions } from "./options.js";
import type { RemoteQueue } from "./remote-queue.js";

export const TICK_TAG = "waybill.tick";
export const TICK_PROPERTY = "waybill-tick";
const TICKS_AHEAD = 3;
const MISSED_MAX = 100;
const MINUTE_MS = 60_000;
const LATE_MS = 5 * MINUTE_MS;
/** The server takes a delay of 366 days. */
const HORIZON_MS = (366 * 24 * 60 - 5) * MINUTE_MS;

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

export class Schedule {
  readonly name: string;
  readonly #cron: Cron;
  readonly #uniqueKey?: string;
  readonly #missed: ScheduleOptions["missed"];

  constructor(
    expression: string,
    private readonly call: Call,
    options: ScheduleOptions,
  ) {
    checkOptions(options, ["timezone", "overlap", "missed", "name"]);
    const { timezone = "UTC", overlap = "allow", missed = "latest", name } = options;
    checkCall(call);
    if (!["allow", "skip"].includes(overlap) || !["latest", "all", "none"].includes(missed)) {
      throw new TypeError("overlap must be allow or skip, and missed must be latest, all or none");
    }
    if (expression.trim().split(/\s+/).length !== 5) {
      throw new TypeError(`the schedule "${expression}" needs five fields, as in "30 2 * * *"`);
    }
    this.name = checkName(name ?? call.target.name);
    this.#uniqueKey = overlap === "skip" ? `cron/${this.name}` : undefined;
    this.#missed = missed;
    this.#cron = new Cron(expression, { timezone });
    if (this.#after(Date.now()) === Infinity) {
      throw new RangeError(`the schedule "${expression}" never fires; check its day and month`);
    }
  }

  /** Returns the time of a tick with this body, if the tick belongs to this schedule. */
  timeOf(body: string | undefined): number | undefined {
    const tick = decode(body);
    const time = isObject(tick) && tick.schedule === this.name && Date.parse(String(tick.at));
    return time && this.#after(time - 1000) === time ? time : undefined;
  }

  /** Stores the next ticks. */
  async plan(queue: RemoteQueue, now = Date.now()): Promise<void> {
    const { settings } = await queue.create();
    const sends = this.#between(now, now + HORIZON_MS, TICKS_AHEAD).map((time) => {
      const tick = {
        tag: TICK_TAG,
        body: JSON.stringify({ schedule: this.name, at: format(time) }),
        messageId: `tick/${this.name}/${format(time)}`,
        once: true,
        deliverAt: time,
        priority: settings.ordered ? undefined : 9,
      };
      return queue.sends.add(tick, 0);
    });
    await Promise.all(sends);
  }

  /** Handles the tick of a time: stores the next ticks, and sends the jobs that are due. */
  async fire(queue: RemoteQueue, tick: number): Promise<void> {
    const now = Math.max(Date.now(), tick);
    await this.plan(queue, now);
    const times = this.#due(tick, now);
    if (times[0] !== tick) {
      const span = `from ${format(tick)} until before ${format(times[0] ?? now)}`;
      queue.connection.warn(`schedule ${this.name} is late, and skips its times ${span}`);
    }
    const { target, message } = this.call;
    const sends = times.map(format).map(async (time) => {
      const messageId = `cron/${this.name}/${time}`;
      const job = {
        ...message,
        messageId,
        once: true,
        uniqueKey: this.#uniqueKey,
        properties: { ...message.properties, [TICK_PROPERTY]: time },
      };
      const { messageId: stored } = await target.queue.remote.sends.add(job, 0);
      if (stored !== messageId) {
        queue.connection.warn(`schedule ${this.name} skips ${time}: job ${stored} is unfinished`);
      }
    });
    await Promise.all(sends);
  }

  #due(tick: number, now: number): number[] {
    const count = this.#missed === "all" ? MISSED_MAX : 1;
    const earliest = (this.#missed === "none" ? Math.max(tick, now - LATE_MS) : tick) - 1;
    // The span doubles, so that a pause of months does not take a step for each of its minutes.
    for (let span = count * MINUTE_MS; ; span *= 2) {
      const times = this.#between(Math.max(now - span, earliest), now);
      if (times.length >= count || now - span <= earliest) return times.slice(-count);
    }
  }

  #between(after: number, until: number, countMax = Infinity): number[] {
    const times = [];
    for (let time = this.#after(after); time <= until; time = this.#after(time)) {
      if (times.push(time) === countMax) break;
    }
    return times;
  }

  #after(time: number): number {
    return this.#cron.nextRun(new Date(time))?.getTime() ?? Infinity;
  }
}

function format(time: number): string {
  return `${new Date(time).toISOString().slice(0, 19)}Z`;
}
