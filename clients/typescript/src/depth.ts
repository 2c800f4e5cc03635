// Marks the sends of a running job, for which a full queue still has room, or refuses them.
import { AsyncLocalStorage } from "node:async_hooks";
import type * as wire from "./wire.js";

const DEPTH = "waybill-depth";
const DEPTH_MAX = 8;

export const runningJob = new AsyncLocalStorage<wire.Received>();

/** The wait that a job's handler has got, which refuses its sends until the run is reported. */
export const metWaits = new WeakMap<wire.Received, Error>();

/** Returns the rejection of a send, if the running job has met a wait. */
export function refusalOfSend(): Promise<never> | undefined {
  const sender = runningJob.getStore();
  const wait = sender && metWaits.get(sender);
  if (!wait) return undefined;
  const refusal = Promise.reject(wait);
  // A send that nobody awaits, as in a `finally`, must not end the worker's process.
  refusal.catch(() => undefined);
  return refusal;
}

/** Adds the depth to the properties of a job that the running job sends. */
export function withDepth(properties: wire.Properties | undefined): wire.Properties | undefined {
  const sender = runningJob.getStore();
  if (!sender) return properties;
  const depth = Number(sender.properties[DEPTH]?.match(/^\d+$/)?.[0] ?? 0);
  return { ...properties, [DEPTH]: String(Math.min(depth + 1, DEPTH_MAX)) };
}
