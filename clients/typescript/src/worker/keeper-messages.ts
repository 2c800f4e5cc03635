// What a process and its keeper's thread tell each other.
import type { Stopped } from "../errors.js";
import type { Target } from "../events.js";

export interface ThreadData {
  /** Counts the pings that the event loop has answered. */
  pongs: Int32Array;
  /** Names the global function that returns the running code's delivery. Unset in a thread. */
  probe?: string;
}

export interface SessionTerms {
  target: Target;
  path: string;
  body: {
    session: string;
    queues: string[] | undefined;
    concurrency: number;
    stuck?: number;
    handles: boolean;
    forMs: number;
    pingMs?: number;
  };
  /** Has 1 while the worker has jobs, so that the thread sees it even if one of them blocks. */
  hasJobs: Int32Array;
  close: { method: "POST" | "DELETE"; path: string; body: object };
}

export interface Stop {
  delivery: string;
  topic: string;
  messageId: string;
  receiptHandle: string;
  reason: Stopped["reason"];
}

export interface ProgressTerms {
  target: Target;
  receiptHandle: string;
  memory: SharedArrayBuffer;
}

/** An order with an id lasts until its `drop`. */
export type Order =
  | ({ kind: "hold"; id: number } & SessionTerms)
  | { kind: "watch"; id: number; memory: SharedArrayBuffer }
  | { kind: "stuck"; id: number; count: number }
  | { kind: "drop"; id: number }
  | ({ kind: "progress" } & ProgressTerms)
  | { kind: "follow"; pid: number };

export type SessionEvent =
  | { event: "ready" }
  | { event: "reopened" }
  | ({ event: "stop" } & Stop)
  | { event: "drain" }
  | { event: "ending"; inMs: number; receivedAt: number }
  | { event: "broken"; message: string; code?: string };

export type Notice =
  | { kind: "event"; id: number; event: SessionEvent }
  | { kind: "dropped"; id: number }
  | { kind: "ping" };
