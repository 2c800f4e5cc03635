import { type Definitions, Delivery } from "./delivery.js";
import { randomId } from "./message.js";
import type { RemoteQueue } from "./remote-queue.js";
import { newReports, settle } from "./reports.js";

/** Without a session nobody renews a lease, so it must outlast any test. */
const LEASE_MS = 3_600_000;

/** Runs the ready jobs one at a time, and returns their number. */
export async function drain(queue: RemoteQueue, definitions: Definitions): Promise<number> {
  const { connection } = queue;
  const reports = newReports(connection);
  const jobs = new Set<string>();
  const parents = new Set<string>();
  let mayHaveJoined = false;
  for (;;) {
    const request = { waitMs: 0, invisibleMs: LEASE_MS, attemptId: randomId() };
    const [message] = await connection.repeat(() => queue.receive(request));
    if (message) {
      const outcome = await new Delivery(queue, reports, message).run(definitions, true);
      if (outcome) await settle(queue, reports, message, outcome);
      jobs.add(message.messageId);
      // Only a waiting parent has a fraction in its outcome.
      if (outcome?.[1].progress?.fraction !== undefined) parents.add(message.messageId);
      else {
        parents.delete(message.messageId);
        mayHaveJoined = true;
      }
    } else if (mayHaveJoined && parents.size > 0) {
      for (const id of parents) {
        await connection.repeat(() => connection.request(`${queue.path}/retry`, { id }));
      }
      mayHaveJoined = false;
    } else return jobs.size;
  }
}
