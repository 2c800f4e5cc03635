// In the keeper's thread: holds the streams of one session.
import { Rejected } from "../errors.js";
import { readEvents } from "../events.js";
import { pause } from "../time.js";
import type { SessionEvent, SessionTerms } from "./keeper-messages.js";

const READY_MS = 3000;
const RETRY_MS = 500;

/** Keeps a stream open until the signal aborts. */
export async function holdStreams(
  { target, path, body }: SessionTerms,
  signal: AbortSignal,
  onEvent: (event: SessionEvent) => void,
): Promise<void> {
  const readStream = async (onReady: () => void) => {
    try {
      for await (const event of readEvents<SessionEvent>(target, path, { body, signal })) {
        if (event.event === "ready") onReady();
        onEvent(event.event === "ending" ? { ...event, receivedAt: Date.now() } : event);
      }
    } catch (error) {
      if (signal.aborted) return;
      const code = error instanceof Rejected ? error.code : undefined;
      onEvent({ event: "broken", message: (error as Error).message, code });
    }
  };
  // The next stream overlaps the last third of this one.
  const holdMs = (body.forMs * 2) / 3 - RETRY_MS;
  const readyMs = Math.min(READY_MS, holdMs);
  while (!signal.aborted) {
    let isReady = false;
    const reading = readStream(() => (isReady = true));
    // If a balancer has chosen a lost sidecar, another try must succeed within the overlap.
    await Promise.race([reading, pause(readyMs)]);
    if (isReady) await Promise.race([reading, pause(holdMs - readyMs)]);
    await pause(RETRY_MS);
  }
}
