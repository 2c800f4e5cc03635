import type { Stopped } from "../errors.js";
import type * as wire from "../wire.js";

/** Most of these stops belong to jobs that have ended, and are never taken. */
const STOPS_MAX = 1000;

/** The stops of one session that match no running job. A stop can overtake a slow response. */
export class EarlyStops {
  readonly #reasons = new Map<string, Stopped["reason"]>();

  add(delivery: string, reason: Stopped["reason"]): void {
    this.#reasons.set(delivery, reason);
    const [oldest = ""] = this.#reasons.keys();
    if (this.#reasons.size > STOPS_MAX) this.#reasons.delete(oldest);
  }

  /** Returns the reason why a job that has just arrived must not begin. */
  take({ delivery = "" }: wire.Received): Stopped["reason"] | undefined {
    if (this.#reasons.size === 0) return undefined;
    const reason = this.#reasons.get(delivery);
    this.#reasons.delete(delivery);
    return reason;
  }
}
