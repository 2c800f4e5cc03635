// A stored checkpoint has the job's own value, and in an envelope the library's state.
import { decode, encodeAgain, isObject } from "./json.js";

export interface Checkpoint {
  value: unknown;
  state: { unknownSince?: number; joins?: Record<string, { queue: string; hash?: string }> };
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
