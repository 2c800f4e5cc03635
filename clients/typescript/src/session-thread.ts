// The thread that holds a worker's streams, where no job can block it.
import { parentPort, workerData } from "node:worker_threads";
import { Rejected, type Stopped } from "./errors.js";
import { readEvents, type Target } from "./events.js";
import { pause } from "./time.js";

const READY_MS = 3000;
const RETRY_MS = 500;

export interface ThreadData {
  target: Target;
  path: string;
  body: { session: string; concurrency: number; forMs: number };
}

export type SessionEvent =
  | { event: "ready" }
  | { event: "stop"; delivery: string; reason: Stopped["reason"] }
  | { event: "drain" }
  | { event: "ending"; inMs: number; receivedAt: number }
  | { event: "broken"; message: string; code?: string };

const { target, path, body } = workerData as ThreadData;

async function readStream(onReady: () => void): Promise<void> {
  try {
    for await (const event of readEvents<SessionEvent>(target, path, { body })) {
      if (event.event === "ready") onReady();
      parentPort?.postMessage({ ...event, receivedAt: Date.now() });
    }
  } catch (error) {
    const code = error instanceof Rejected ? error.code : undefined;
    parentPort?.postMessage({ event: "broken", message: (error as Error).message, code });
  }
}

async function holdStreams(): Promise<never> {
  // The next stream overlaps the last third of this one.
  const holdMs = (body.forMs * 2) / 3 - RETRY_MS;
  const readyMs = Math.min(READY_MS, holdMs);
  for (;;) {
    let isReady = false;
    const reading = readStream(() => (isReady = true));
    // If a balancer has chosen a lost sidecar, another try must succeed within the overlap.
    await Promise.race([reading, pause(readyMs)]);
    if (isReady) await Promise.race([reading, pause(holdMs - readyMs)]);
    await pause(RETRY_MS);
  }
}

void holdStreams();
