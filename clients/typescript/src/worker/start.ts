import type { ServedQueue } from "../delivery.js";
import { readAssignment, serve } from "./child.js";
import { configOf, type WorkOptions } from "./options.js";
import { Worker } from "./worker.js";

let isServing = false;

/** What a worker needs of a `Queue`. */
export interface Workable {
  readonly name: string;
  readonly served: ServedQueue;
}

/** Runs a worker, or in a worker's child process that child's part of it. */
export async function startWorker(
  queues: readonly Workable[],
  options: WorkOptions,
  hangup?: AbortSignal,
): Promise<void> {
  const config = configOf(options);
  const assignment = readAssignment();
  if (!assignment) {
    return new Worker(checked(queues.map(({ served }) => served)), config).run(hangup);
  }
  const names = queues.map(({ name }) => name);
  // A script may start several workers. The others run in the parent or in children of their own.
  if (isServing || names.join() !== assignment.queues.join()) return idle();
  isServing = true;
  await serve(
    queues.map(({ served }) => served),
    assignment,
  );
}

/** Never ends, and keeps no process alive. */
function idle(): Promise<void> {
  return new Promise(() => undefined);
}

function checked(queues: ServedQueue[]): ServedQueue[] {
  const names = new Set<string>();
  const servers = new Set<string>();
  for (const { queue } of queues) {
    const { origin, headers } = queue.connection.target;
    const name = `${headers["x-mq-namespace"]}%${queue.name}`;
    if (names.has(name)) {
      throw new TypeError(`two queues are named ${queue.name}; create one, and import it`);
    }
    names.add(name);
    servers.add(origin);
  }
  // A receive keeps its slots through an outage, which would stop the other server's queues too.
  if (servers.size > 1) {
    throw new TypeError(
      "the queues of a worker must be at one server; call work() for each server",
    );
  }
  return queues;
}
