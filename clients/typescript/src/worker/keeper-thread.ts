// The keeper's thread, which no job can block. A process has one, for all its workers and queues.
import { writeSync } from "node:fs";
import { parentPort, workerData } from "node:worker_threads";
import type { Notice, Order, SessionTerms, ThreadData } from "./keeper-messages.js";
import { STUCK } from "./limits.js";
import { killGroup } from "./process-group.js";
import { Slots } from "./slots.js";
import { holdStreams } from "./streams.js";
import { call, relayProgress } from "./thread-calls.js";
import { evaluate, type StoppedJob, Watchdog } from "./watchdog.js";

const FOLLOW_MS = 250;

interface HeldSession {
  terms: SessionTerms;
  controller: AbortController;
}

const data = workerData as ThreadData;
const sessions = new Map<number, HeldSession>();
const notify = (notice: Notice) => parentPort?.postMessage(notice);
const watchdog = new Watchdog(data, () => notify({ kind: "ping" }), endProcess);

parentPort?.on("message", (order: Order) => {
  if (order.kind === "hold") {
    hold(order.id, order);
  } else if (order.kind === "watch") {
    watchdog.slots.set(order.id, new Slots(order.memory));
  } else if (order.kind === "stuck") {
    const session = sessions.get(order.id);
    if (session) session.terms.body.stuck = order.count;
  } else if (order.kind === "drop") {
    sessions.get(order.id)?.controller.abort();
    sessions.delete(order.id);
    watchdog.slots.delete(order.id);
    notify({ kind: "dropped", id: order.id });
  } else if (order.kind === "progress") {
    void relayProgress(order);
  } else {
    setInterval(() => follow(order.pid), FOLLOW_MS);
  }
});

function hold(id: number, terms: SessionTerms): void {
  const controller = new AbortController();
  sessions.set(id, { terms, controller });
  void holdStreams(terms, controller.signal, (event) => {
    if (event.event === "stop") watchdog.noteStop(event, terms);
    notify({ kind: "event", id, event });
  });
}

/** The job of a killed worker begins again elsewhere, so it must not go on in this child. */
function follow(supervisor: number): void {
  if (process.ppid !== supervisor) killGroup(process.pid);
}

async function endProcess({ stop, target }: StoppedJob, isCulprit: boolean): Promise<void> {
  const problem = `job ${stop.messageId} is stuck: it blocks the event loop past its timeout`;
  const advice = "with the option processes, a worker ends only that job";
  // A worker in a thread has no say over the process, and that thread's owner can terminate it.
  log(data.probe ? `${problem}, so this process exits; ${advice}` : `${problem}; ${advice}`);
  const entries = [{ receiptHandle: stop.receiptHandle, ...STUCK }];
  if (isCulprit) await call(target, "POST", "/leases/nack", { entries });
  if (!data.probe) return;
  // This releases the other jobs without using their attempts.
  const closes = [...sessions.values()].map(({ terms, controller }) => {
    controller.abort();
    return call(terms.target, terms.close.method, terms.close.path, terms.close.body);
  });
  await Promise.all(closes);
  // The first process of a container ignores its own SIGKILL, so that is only the last resort.
  await evaluate("process.exit(1)");
  process.kill(process.pid, "SIGKILL");
}

/** The application's logger, and this thread's `console`, both need the blocked event loop. */
function log(text: string): void {
  try {
    writeSync(2, `waybill: ${text}\n`);
  } catch {
    // Standard error is closed or full.
  }
}
