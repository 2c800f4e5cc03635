// Marks the sends of a running job, for which a full queue still has room.
import { AsyncLocalStorage } from "node:async_hooks";
import type * as wire from "./wire.js";

const DEPTH = "waybill-depth";
const DEPTH_MAX = 8;

export const runningJob = new AsyncLocalStorage<wire.Received>();

/** Adds the depth to the properties of a job that the running job sends. */
export function withDepth(properties: wire.Properties | undefined): wire.Properties | undefined {
  const sender = runningJob.getStore();
  if (!sender) return properties;
  const depth = Number(sender.properties[DEPTH]?.match(/^\d+$/)?.[0] ?? 0);
  return { ...properties, [DEPTH]: String(Math.min(depth + 1, DEPTH_MAX)) };
}
