// Decides which queue a worker asks next, for how many jobs, and for how long it waits.
//
// A receive names one queue, and reserves the slots that it asks for. Waiting at all queues for the
// same slot would bring jobs that the worker cannot begin, and releasing one uses up rate limits.
// So several queues take turns, with waits that are short enough for the others.

/** The most jobs in one response. */
const RECEIVE_JOBS = 32;
const RECEIVES_MAX = 8;
/** The longest time for which one of several queues keeps a slot while it is empty. */
const SHARED_WAIT_MS = 1000;
/** With fewer slots than queues, every empty queue has its turn within about this time. */
const ROUND_MS = 500;
const WAIT_MS_MIN = 10;
/** While some queue has jobs, the empty ones are asked this often. */
const LOOK_MS = 250;
/** Many queues or a distant server stretch that time, so that looks take only this share of it. */
const LOOK_SHARE = 0.1;
const LOOK_MS_MAX = 5000;

interface Lane {
  isOpen: boolean;
  /** Its latest receive has brought jobs. */
  hasJobs: boolean;
  receives: number;
  askedAt: number;
  /** The time from which it is asked again, although other queues have jobs. */
  lookAt: number;
  emptyAt: number;
}

export interface Turn {
  /** The index of the queue. */
  index: number;
  max: number;
  waitMs: number;
}

export class Turns {
  readonly #lanes: Lane[];
  readonly #receivesMax: number;
  #next = 0;
  #reserved = 0;

  constructor(
    queues: number,
    concurrency: number,
    private readonly longestWaitMs: number,
  ) {
    const lane = {
      isOpen: false,
      hasJobs: false,
      receives: 0,
      askedAt: -Infinity,
      lookAt: -Infinity,
      emptyAt: -Infinity,
    };
    this.#lanes = Array.from({ length: queues }, () => ({ ...lane }));
    this.#receivesMax = Math.min(concurrency / RECEIVE_JOBS, RECEIVES_MAX);
  }

  /** Lets a queue take turns. Returns false if it already does. */
  open(index: number): boolean {
    const lane = this.#lanes[index];
    if (!lane || lane.isOpen) return false;
    return (lane.isOpen = true);
  }

  /** Reserves some of the `slots` that have no job. Returns `undefined` if no queue is due. */
  begin(slots: number, now: number): Turn | undefined {
    const free = slots - this.#reserved;
    if (free <= 0) return undefined;
    const lanes = this.#lanes;
    const lanesWithJobs = lanes.reduce((count, lane) => count + Number(lane.hasJobs), 0);
    for (let step = 0; step < lanes.length; step++) {
      const index = (this.#next + step) % lanes.length;
      const lane = lanes[index];
      if (!lane?.isOpen || lane.receives >= this.#receivesMax) continue;
      let max = 1;
      let waitMs = 0;
      if (lanes.length === 1) {
        max = Math.min(free, RECEIVE_JOBS);
        waitMs = this.longestWaitMs;
      } else if (lane.hasJobs) {
        max = Math.min(Math.ceil(free / lanesWithJobs), RECEIVE_JOBS);
      } else if (lane.receives > 0 || (lanesWithJobs > 0 && now < lane.lookAt)) {
        continue;
      } else if (lanesWithJobs === 0) {
        waitMs = this.#sharedWaitMs(slots);
      }
      lane.receives++;
      lane.askedAt = now;
      this.#next = index + 1;
      this.#reserved += max;
      return { index, max, waitMs };
    }
    return undefined;
  }

  end({ index, max, waitMs }: Turn, jobs: number, now: number): void {
    const lane = this.#lanes[index];
    if (!lane) return;
    this.#reserved -= max;
    lane.receives--;
    lane.hasJobs = jobs > 0;
    if (jobs > 0) return;
    lane.emptyAt = now;
    const roundMs = (now - lane.askedAt - waitMs) * this.#lanes.length;
    lane.lookAt = now + Math.min(Math.max(roundMs / LOOK_SHARE, LOOK_MS), LOOK_MS_MAX);
  }

  /** Returns whether the server has found every queue empty at this time or later. */
  wereEmptyAfter(time: number): boolean {
    return this.#lanes.every((lane) => lane.emptyAt >= time);
  }

  #sharedWaitMs(slots: number): number {
    const { length } = this.#lanes;
    if (slots >= length) return SHARED_WAIT_MS;
    return Math.max(Math.ceil((ROUND_MS * slots) / length), WAIT_MS_MIN);
  }
}
