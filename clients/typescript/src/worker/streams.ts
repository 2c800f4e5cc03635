// In the keeper's thread: holds the streams of one session.
import { Rejected, unreachable } from "../errors.js";
import { readEvents } from "../events.js";
import { pause } from "../time.js";
import type { SessionEvent, SessionTerms } from "./keeper-messages.js";
import { openSocket } from "./own-socket.js";

const READY_MS = 3000;
const RETRY_MS = 500;

type StreamEvent = SessionEvent | { event: "ping" };

/** Keeps a stream open until the signal aborts. */
export async function holdStreams(
  { target, path, body, hasJobs }: SessionTerms,
  signal: AbortSignal,
  onEvent: (event: SessionEvent) => void,
): Promise<void> {
  let isBroken = false;
  const readStream = async (onReady: () => void, onPing: () => void) => {
    try {
      const own = await openSocket(target, signal).catch((error: unknown) => {
        throw unreachable(target.origin, error);
      });
      const options = { body: { ...body, ...own.ends }, signal, own };
      for await (const event of readEvents<StreamEvent>(target, path, options)) {
        if (event.event === "ready") {
          onReady();
          if (isBroken) onEvent({ event: "reopened" });
          isBroken = false;
        }
        if (event.event === "ping") onPing();
        else onEvent(event.event === "ending" ? { ...event, receivedAt: Date.now() } : event);
      }
    } catch (error) {
      if (signal.aborted) return;
      isBroken = true;
      const code = error instanceof Rejected ? error.code : undefined;
      onEvent({ event: "broken", message: (error as Error).message, code });
    }
  };
  // The next stream overlaps the last third of this one.
  const holdMs = (body.forMs * 2) / 3 - RETRY_MS;
  const readyMs = Math.min(READY_MS, holdMs);
  // A NAT may drop a connection silently, and the ping with it. Half of the ping's time is then
  // left for the next stream.
  const lookMs = (body.pingMs ?? Infinity) / 2;
  while (!signal.aborted) {
    const openedAt = performance.now();
    let isReady = false;
    let isPinged = false;
    let hasEnded = false;
    const reading = new Promise<true>((resolve) => {
      const onPing = () => {
        isPinged = true;
        resolve(true);
      };
      void readStream(() => (isReady = true), onPing).then(() => {
        hasEnded = true;
        resolve(true);
      });
    });
    // If a balancer has chosen a lost sidecar, another try must succeed within the overlap.
    await Promise.race([reading, pause(readyMs)]);
    for (let ageMs = lookMs; isReady; ageMs += lookMs) {
      const leftMs = openedAt + Math.min(ageMs, holdMs) - performance.now();
      const isOver = await Promise.race([reading, pause(Math.max(leftMs, 0))]);
      if (isOver || ageMs >= holdMs || Atomics.load(hasJobs, 0)) break;
    }
    if (!isPinged) await pause(RETRY_MS);
    // A server that stops ends its streams without an error.
    if (hasEnded) isBroken = true;
  }
}
