// In the keeper's thread: notices a job that blocks the event loop past its time.
//
// Such a job never hears its stop, while this thread would go on proving that the worker lives.
// Nothing can end the function alone: V8 would drop the pending continuations of all other code
// with it. So the process has to end.
import type { Target } from "../events.js";
import { pause } from "../time.js";
import type { SessionTerms, Stop, ThreadData } from "./keeper-messages.js";
import { CLEANUP_MS } from "./limits.js";
import { markOf, type Slots } from "./slots.js";

const LOOK_MS = 1000;
const PROBE_MS = 1000;

export interface StoppedJob {
  stop: Stop;
  target: Target;
  stoppedAt: number;
}

export class Watchdog {
  /** The slots of each worker that runs jobs in this process. */
  readonly slots = new Map<number, Slots>();
  readonly #stopped = new Map<number, StoppedJob>();
  #isWatching = false;

  constructor(
    private readonly data: ThreadData,
    private readonly ping: () => void,
    private readonly onStuck: (job: StoppedJob, isCulprit: boolean) => Promise<void>,
  ) {}

  noteStop(stop: Stop, { target }: SessionTerms): void {
    const mark = markOf(stop.delivery);
    if (this.#stopped.has(mark)) return;
    this.#stopped.set(mark, { stop, target, stoppedAt: performance.now() });
    if (!this.#isWatching) void this.#watch();
  }

  async #watch(): Promise<void> {
    this.#isWatching = true;
    // Looks are counted instead of time, since a frozen process has not been blocked by its job.
    let silentLooks = 0;
    let pongs = -1;
    for (; this.#stopped.size > 0; await pause(LOOK_MS)) {
      const running = new Map([...this.slots.values()].flatMap((slots) => slots.jobs()));
      const overdue = new Map<number, StoppedJob>();
      for (const [mark, job] of this.#stopped) {
        const graceMs = running.get(mark);
        if (graceMs === undefined) this.#stopped.delete(mark);
        else if (job.stoppedAt + graceMs <= performance.now()) overdue.set(mark, job);
      }
      if (pongs !== Atomics.load(this.data.pongs, 0)) {
        pongs = Atomics.load(this.data.pongs, 0);
        silentLooks = 0;
        this.ping();
      } else if (overdue.size > 0 && ++silentLooks * LOOK_MS >= CLEANUP_MS) {
        silentLooks = 0;
        const [blocker, isCertain] = await this.#findBlocker(overdue, running.size);
        if (blocker && pongs === Atomics.load(this.data.pongs, 0)) {
          await this.onStuck(blocker, isCertain);
        }
      }
    }
    this.#isWatching = false;
  }

  /** A job that blocks within its time may have caused another's timeout, and must go on. */
  async #findBlocker(
    overdue: Map<number, StoppedJob>,
    running: number,
  ): Promise<[blocker: StoppedJob | undefined, isCertain: boolean]> {
    const { probe } = this.data;
    const delivery = probe && (await evaluate(`globalThis[Symbol.for("${probe}")]()`));
    if (typeof delivery === "string") return [overdue.get(markOf(delivery)), true];
    return [overdue.size === running ? [...overdue.values()][0] : undefined, running === 1];
  }
}

/**
 * Interrupts the main thread for an expression, and returns its value. This opens no port.
 * Returns `undefined` if that thread is in native code, or if Node has no inspector.
 */
export async function evaluate(expression: string): Promise<unknown> {
  try {
    const session = new (process.getBuiltinModule("node:inspector").Session)();
    session.connectToMainThread();
    const value = new Promise((resolve) =>
      session.post("Runtime.evaluate", { expression }, (_, reply) => resolve(reply?.result.value)),
    );
    return await Promise.race([value, pause(PROBE_MS)]).finally(() => session.disconnect());
  } catch {
    return undefined;
  }
}
