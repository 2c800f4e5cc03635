// What a worker and its child processes tell each other.
// The key `waybill` tells these messages from those of loaders and of `node --watch`.
import type { Stopped } from "../errors.js";
import type { Outcome } from "../reports.js";
import type * as wire from "../wire.js";

/** The variable that has a child's `Assignment`. */
export const ASSIGNMENT = "WAYBILL_CHILD";

export interface Assignment {
  supervisor: number;
  /** The names of the worker's queues. */
  queues: string[];
  tellsMemory: boolean;
  testServer?: { endpoint: string };
}

export type ToChild =
  | { waybill: "job"; queue: number; message: wire.Received }
  | { waybill: "stop"; reason: Stopped["reason"] }
  | { waybill: "exit" };

/** An uncaught error, which is about to end a child. */
export interface Crash {
  error: string;
  /** It stems from a timer or the like that an earlier job has left behind. */
  isLeftover: boolean;
}

export type FromChild =
  | { waybill: "ready" }
  | ({ waybill: "crash" } & Crash)
  | { waybill: "output"; text: string }
  | { waybill: "failed"; error: string }
  | { waybill: "outcome"; outcome?: Outcome; wasStopped?: boolean; memory?: number };
