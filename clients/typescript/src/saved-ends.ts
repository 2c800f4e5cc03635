// Copies of the ends of a distant join's children, which outlast the retention of results.
// A queue never drops an unfinished job. So each copy is a job that snoozes while its parent lives.
// The server reads them when it takes over a join that a library of 0.4.0 began.
import type { DistantJoin } from "./checkpoint.js";
import { hasCode, Rejected } from "./errors.js";
import { prefixOf } from "./message.js";
import type { RemoteQueue } from "./remote-queue.js";
import type { Outcome } from "./reports.js";
import type * as wire from "./wire.js";

export const ENDS_TAG = "waybill.ends";
export const SAVE_EVERY_MS = 600_000;
// A scale-down moves a delayed job at once, but waits for most of a snooze.
const DELAY_MS = 6 * 3_600_000;
const SNOOZE_MS = 3_600_000;
const PART_BYTES = 512 << 10;
const FIELDS = "messageId state attempts endedAt result resultBase64 error detailsHidden".split(
  " ",
);

/** By id. A child that no broker has is `undefined`. */
export type ChildEnds = Map<string, wire.Job | undefined>;

interface Body {
  parent: string;
  ends: Record<string, wire.Job>;
}

export class SavedEnds {
  constructor(
    private readonly queue: RemoteQueue,
    private readonly parent: string,
    private readonly name: string,
    private readonly join: DistantJoin,
  ) {}

  async read(): Promise<ChildEnds> {
    const all: ChildEnds = new Map();
    for (let part = 0; part < (this.join.saved ?? 0); part++) {
      const path = `${this.queue.path}/jobs/${encodeURIComponent(this.#id(part))}?include=message`;
      try {
        const job = await this.queue.connection.request<wire.Job>(path, undefined, {
          method: "GET",
        });
        if (!job.message) continue;
        const { ends } = JSON.parse(job.message.body) as Body;
        for (const [id, end] of Object.entries(ends)) all.set(id, end);
      } catch (error) {
        if (!hasCode(error, "NOT_FOUND", "MESSAGE_NOT_FOUND")) throw error;
      }
    }
    return all;
  }

  async add(ends: ChildEnds): Promise<void> {
    for (const part of parts(ends)) {
      const number = this.join.saved ?? 0;
      const body = `{"parent":${JSON.stringify(this.parent)},"ends":{${part.join()}}}`;
      // It has no depth, because it must not use up the room that a full queue keeps.
      const message = { tag: ENDS_TAG, messageId: this.#id(number), body, delayMs: DELAY_MS };
      try {
        await this.queue.sends.add({ ...message, once: true }, 0);
        this.join.saved = number + 1;
      } catch (error) {
        if (!(error instanceof Rejected)) throw error;
        this.queue.connection.warn(
          `job ${this.parent} cannot save results of its children: ${error.message}`,
        );
      }
    }
  }

  /** A parent that runs anew must not meet the copies of its first run. */
  #id(part: number): string {
    return `${prefixOf(this.parent, this.name)}/ends/${this.join.since}/${part}`;
  }
}

function* parts(ends: ChildEnds): Generator<string[]> {
  let part: string[] = [];
  let size = 0;
  for (const [id, end] of ends) {
    const entry = `${JSON.stringify(id)}:${JSON.stringify(end, FIELDS)}`;
    if (part.length > 0 && size + entry.length > PART_BYTES) {
      yield part;
      [part, size] = [[], 0];
    }
    part.push(entry);
    size += entry.length;
  }
  if (part.length > 0) yield part;
}

/** Runs such a job. It snoozes while the parent may still run, or be redriven. */
export async function keepEnds(queue: RemoteQueue, body = ""): Promise<Outcome> {
  try {
    const parent = await queue.statuses.add((JSON.parse(body) as Body).parent, 0);
    if (!parent || ["succeeded", "cancelled", "finished"].includes(parent.state)) {
      return ["ack", {}];
    }
  } catch (error) {
    queue.connection.warnRarely(`cannot read the state of a parent, retrying: ${String(error)}`);
  }
  // With a progress, no expiry applies.
  const progress = { text: "keeps results for a join" };
  return ["nack", { count: false, delayMs: SNOOZE_MS, progress }];
}
