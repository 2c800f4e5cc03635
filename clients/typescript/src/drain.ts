import { type Definitions, Delivery, type ServedQueue } from "./delivery.js";
import { changeJobs } from "./manage.js";
import { randomId } from "./message.js";
import { checkOptions } from "./options.js";
import type { RemoteQueue } from "./remote-queue.js";
import { newReports, settle } from "./reports.js";

/** Without a session nobody renews a lease, so it must outlast any test. */
const LEASE_MS = 3_600_000;
/** A job may snooze for ever, or send itself again with a delay. */
const SKIPS_MAX = 100;
/** The server takes a moment to deliver a job whose delay was skipped. */
const DUE_WAIT_MS = 2000;

/** They outlast one drain, as their children may have another queue. */
const waitingParents = new WeakMap<RemoteQueue, Set<string>>();

/** The options of `drain`. */
export interface DrainOptions {
  /** The first failed attempt ends the drain, which throws what the job has thrown. */
  throwErrors?: boolean | undefined;
  /** Delayed, snoozed and retrying jobs run too, as if their time had come. */
  skipDelays?: boolean | undefined;
}

/** Runs the ready jobs one at a time, and returns their number. */
export async function drain(
  { queue, definitions }: ServedQueue,
  options: DrainOptions,
): Promise<number> {
  checkOptions(options, ["throwErrors", "skipDelays"]);
  await definitions.starts.run();
  const { connection } = queue;
  const reports = newReports(connection);
  const source = { queue, definitions, reports, isTest: true };
  const jobs = new Set<string>();
  const parents = waitingParents.get(queue) ?? new Set<string>();
  waitingParents.set(queue, parents);
  let mayHaveJoined = true;
  let skips = 0;
  let dueJobs = 0;
  for (;;) {
    const waitMs = dueJobs > 0 ? DUE_WAIT_MS : 0;
    const request = { waitMs, invisibleMs: LEASE_MS, attemptId: randomId() };
    const [message] = await connection.repeat(() => queue.receive(request));
    if (message) {
      dueJobs--;
      const delivery = new Delivery(source, message);
      const outcome = await delivery.run();
      if (outcome) await settle(queue, reports, message, outcome);
      delivery.allowSends();
      if (options.throwErrors && delivery.failure) throw delivery.failure.thrown;
      jobs.add(message.messageId);
      if (delivery.awaitsChildren) parents.add(message.messageId);
      else {
        parents.delete(message.messageId);
        mayHaveJoined = true;
      }
    } else if (mayHaveJoined && parents.size > 0) {
      // The server wakes a parent just after the end of its last child, which may be too late here.
      for (const id of parents) {
        await connection.repeat(() => connection.request(`${queue.path}/retry`, { id }));
      }
      mayHaveJoined = false;
    } else {
      dueJobs = options.skipDelays ? await skipDelays(queue, definitions) : 0;
      if (dueJobs === 0) return jobs.size;
      if (++skips > SKIPS_MAX) {
        throw new RangeError(`jobs of ${queue.name} still wait after ${SKIPS_MAX} skipped delays`);
      }
    }
  }
}

/** Leaves alone the jobs that this code cannot run. */
async function skipDelays(queue: RemoteQueue, { functions }: Definitions): Promise<number> {
  const names = [...functions.values()]
    .filter((target) => target.hasHandler)
    .map(({ name }) => name);
  if (names.length === 0) return 0;
  const conditions = { tag: names.join(" || ") };
  return (
    (await changeJobs(queue, "retry", conditions)) + (await changeJobs(queue, "run", conditions))
  );
}
