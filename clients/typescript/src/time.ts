import timers from "node:timers/promises";

/** A test's fake timers may later replace the module's function. */
const { setTimeout: sleep } = timers;

/** Node fires a longer timer at once. */
export const TIMER_MS_MAX = 2 ** 31 - 1;

/** Returns the pause before a call is repeated. */
export function backoffMs(earlierFailures: number): number {
  return Math.min(50 * 2 ** earlierFailures, 1000);
}

/** Waits for the time, or until the signal aborts. */
export function pause(ms: number, signal?: AbortSignal): Promise<void> {
  return sleep(ms, undefined, { signal }).catch(() => undefined);
}

/** Rounds a time for the server. JSON would turn NaN into null, which counts as absent. */
export function milliseconds(name: string, value: number | undefined): number | undefined {
  if (value === undefined) return undefined;
  if (!Number.isFinite(value)) throw new RangeError(`${name} must be a finite time, not ${value}`);
  return Math.max(0, Math.ceil(value));
}

/** Returns a date's time for the server. */
export function timeOf(name: string, date: Date | undefined): number | undefined {
  if (date && !date.getTime) throw new TypeError(`${name} must be a Date; use new Date(${name})`);
  return milliseconds(name, date?.getTime());
}
