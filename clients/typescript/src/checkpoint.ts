// A stored checkpoint has the job's own value, and in an envelope the library's state.
import { decode, encodeAgain, isObject } from "./json.js";

/** A join that no server keeps. `sent` and `ended` count from the front; `hash` is for 0.4.0. */
export interface DistantJoin {
  queue: string;
  count: number;
  hash: string;
  sent: number;
  ended: number;
  since: number;
  /** The number of jobs with copies of ends, and the time up to which they have all. */
  saved?: number;
  savedAt?: number;
  /** The parent has failed for lost children, so its redrive sends them again. */
  resend?: boolean;
}

export interface Checkpoint {
  value: unknown;
  state: { unknownSince?: number; joins?: Record<string, DistantJoin> };
}

export function readCheckpoint(text: string | undefined): Checkpoint {
  const value = decode(text);
  if (isObject(value) && isObject(value.$waybill)) {
    return { value: value.value, state: value.$waybill };
  }
  return { value, state: {} };
}

export function writeCheckpoint({ value, state }: Checkpoint): string {
  const needsEnvelope = Object.keys(state).length > 0 || (isObject(value) && "$waybill" in value);
  return encodeAgain(needsEnvelope ? { $waybill: state, value } : value) ?? "";
}
