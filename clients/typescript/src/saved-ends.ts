// The jobs in which a library of 0.4.0 has saved the ends of a join's children.
// The server reads them when it takes over such a join. So each snoozes while its parent lives.
import type { RemoteQueue } from "./remote-queue.js";
import type { Outcome } from "./reports.js";

export const ENDS_TAG = "waybill.ends";
const SNOOZE_MS = 3_600_000;

interface Body {
  parent: string;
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
