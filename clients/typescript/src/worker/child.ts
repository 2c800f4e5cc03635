// A worker's child process. It runs one job at a time, and the worker receives and reports.
import { Delivery, type ServedQueue, type Source } from "../delivery.js";
import { runningJob } from "../depth.js";
import { describeError } from "../failure.js";
import { newReports, type Outcome } from "../reports.js";
import { globals, TEST_SERVER } from "../test-endpoint.js";
import type * as wire from "../wire.js";
import { ASSIGNMENT, type Assignment, type FromChild, type ToChild } from "./child-messages.js";
import { Keeper } from "./keeper.js";
import { OutputRelay } from "./output-relay.js";
import { listenToSignals } from "./signals.js";

/** The time for the code after `work()`, which may close pools and flush logs. */
const EXIT_MS = 2000;

let assignment: Assignment | undefined;

/** Returns the assignment if a worker has started this process as its child. */
export function readAssignment(): Assignment | undefined {
  const text = process.env[ASSIGNMENT];
  if (text && process.send) {
    // A process that a job starts is no child of the worker.
    delete process.env[ASSIGNMENT];
    assignment = JSON.parse(text) as Assignment;
    globals[TEST_SERVER] ??= assignment.testServer;
  }
  return assignment;
}

/** Runs the jobs that the worker passes on, until the worker has no more use for this process. */
export async function serve(
  queues: readonly ServedQueue[],
  { supervisor, tellsMemory }: Assignment,
): Promise<void> {
  // systemd signals every process of a service, and it is for the worker to stop the jobs.
  listenToSignals(() => undefined);
  const onError = (error: Error) => {
    throw error;
  };
  const keeper = Keeper.join(onError);
  keeper.follow(supervisor);
  await keeper.started;
  // The worker has reached the server before it has started this process.
  for (const { queue } of queues) queue.connection.target.isProven = true;
  try {
    for (const { definitions } of queues) await definitions.starts.run();
  } catch (error) {
    tell({ waybill: "failed", error: describeError(error) });
    // The worker logs the error, and kills this process.
    return new Promise(() => undefined);
  }
  const sources = queues.map((served) => ({
    ...served,
    reports: newReports(served.queue.connection),
    keeper,
    newOutput: () => new OutputRelay((text) => tell({ waybill: "output", text })),
  }));
  await runJobs(sources, tellsMemory);
  await keeper.leave(onError);
  setTimeout(() => process.exit(), EXIT_MS).unref();
}

function runJobs(sources: Source[], tellsMemory: boolean): Promise<void> {
  let delivery: Delivery | undefined;
  let message: wire.Received | undefined;
  // Unlike a handler, a monitor leaves it to Node and the application whether the process ends.
  process.on("uncaughtExceptionMonitor", (error) => {
    const origin = runningJob.getStore();
    const isLeftover = origin !== undefined && origin !== message;
    tell({ waybill: "crash", error: describeError(error), isLeftover });
  });
  const report = (outcome: Outcome | undefined) => {
    const wasStopped = delivery?.wasStopped;
    delivery?.allowSends();
    delivery = undefined;
    message = undefined;
    tell({
      waybill: "outcome",
      outcome,
      wasStopped,
      memory: tellsMemory ? process.memoryUsage.rss() : undefined,
    });
  };
  return new Promise((resolve) => {
    const onOrder = (order: ToChild | undefined) => {
      if (order?.waybill === "job") {
        message = order.message;
        delivery = new Delivery(sources[order.queue] as Source, message);
        delivery.run().then(report, (error) => report(["nack", { error: describeError(error) }]));
      } else if (order?.waybill === "stop") {
        delivery?.stop(order.reason);
      } else if (order?.waybill === "exit") {
        process.off("message", onOrder);
        resolve();
      }
    };
    process.on("message", onOrder);
    tell({ waybill: "ready" });
  });
}

function tell(message: FromChild): void {
  // If the worker is gone, the keeper is about to end this process.
  process.send?.(message, undefined, undefined, () => undefined);
}
