import { checkOptions } from "../options.js";

const CONCURRENCY_MAX = 65_535;
const PROCESSES_MAX = 1024;
const CHILD_OPTIONS = ["module", "maxJobsPerProcess", "maxMemoryPerProcess"] as const;

/** The options of a worker. */
export interface WorkOptions {
  /** The jobs that run at once, over all queues; by default `WAYBILL_CONCURRENCY`, or 1. */
  concurrency?: number | undefined;
  /** Asks the worker to finish its jobs and return, in place of SIGTERM and SIGINT. */
  signal?: AbortSignal | undefined;
  /** Jobs that still run this long after that request are stopped; by default never. */
  drainTimeoutMs?: number | undefined;
  /**
   * A function that runs on for this long after its timeout or cancellation is given up. The
   * default is a further job timeout, or with `processes` 10 s.
   */
  stopTimeoutMs?: number | undefined;
  /** The worker receives no more jobs than this, and returns when they have ended. */
  maxJobs?: number | undefined;
  /** The worker returns after this time without a job. */
  maxIdleMs?: number | undefined;
  /** Runs the jobs in this many child processes, one in each at a time. */
  processes?: number | undefined;
  /** The path or URL of the script that children run, by default the main one. It calls `work`. */
  module?: string | URL | undefined;
  /** A child is replaced after this many jobs. */
  maxJobsPerProcess?: number | undefined;
  /** A child is replaced after a job if its resident memory has more bytes than this. */
  maxMemoryPerProcess?: number | undefined;
}

/** The options with their defaults. */
export interface Config {
  concurrency: number;
  signal?: AbortSignal;
  drainTimeoutMs: number;
  stopTimeoutMs?: number;
  maxJobs: number;
  maxIdleMs: number;
  children?: ChildConfig;
}

export interface ChildConfig {
  count: number;
  module?: string | URL;
  maxJobs: number;
  maxMemory: number;
}

export function configOf(options: WorkOptions): Config {
  checkOptions(options, [
    "concurrency",
    "signal",
    "drainTimeoutMs",
    "stopTimeoutMs",
    "maxJobs",
    "maxIdleMs",
    "processes",
    ...CHILD_OPTIONS,
  ]);
  const { signal, drainTimeoutMs = Infinity, stopTimeoutMs, maxIdleMs = Infinity } = options;
  if (!(drainTimeoutMs >= 0)) throw new RangeError("drainTimeoutMs must be 0 or more");
  if (!((stopTimeoutMs ?? 0) >= 0)) throw new RangeError("stopTimeoutMs must be 0 or more");
  if (!(maxIdleMs >= 0)) throw new RangeError("maxIdleMs must be 0 or more");
  const children = childConfigOf(options);
  const usual = Number(process.env.WAYBILL_CONCURRENCY || (children?.count ?? 1));
  const { concurrency = Math.min(usual, children?.count ?? Infinity) } = options;
  checkCount("concurrency", concurrency, CONCURRENCY_MAX);
  if (children && concurrency > children.count) {
    throw new RangeError("a process runs one job at a time; raise processes, or lower concurrency");
  }
  const maxJobs = limitOf("maxJobs", options.maxJobs);
  return { concurrency, signal, drainTimeoutMs, stopTimeoutMs, maxJobs, maxIdleMs, children };
}

function childConfigOf(options: WorkOptions): ChildConfig | undefined {
  const { processes, module } = options;
  if (processes === undefined) {
    const stray = CHILD_OPTIONS.find((name) => options[name] !== undefined);
    if (stray) throw new TypeError(`${stray} is about child processes; give processes too`);
    return undefined;
  }
  checkCount("processes", processes, PROCESSES_MAX);
  return {
    count: processes,
    module,
    maxJobs: limitOf("maxJobsPerProcess", options.maxJobsPerProcess),
    maxMemory: limitOf("maxMemoryPerProcess", options.maxMemoryPerProcess),
  };
}

function limitOf(name: string, value = Infinity): number {
  if (value === Infinity || (Number.isInteger(value) && value >= 1)) return value;
  throw new RangeError(`${name} must be a whole number, and 1 or more`);
}

function checkCount(name: string, value: number, max: number): void {
  if (!Number.isInteger(value) || value < 1 || value > max) {
    throw new RangeError(`${name} must be a whole number from 1 to ${max}`);
  }
}
