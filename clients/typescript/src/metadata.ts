// A job's metadata travels as properties of its message.
import { isObject } from "./json.js";
import type * as wire from "./wire.js";

const PREFIX = "waybill-meta-";

/** Texts that travel beside a job's arguments. An entry that is `undefined` is left out. */
export type Metadata = Record<string, string | undefined>;

export function toProperties(metadata: Metadata): wire.Properties {
  if (!isObject(metadata)) throw new TypeError("metadata must be an object of strings");
  const properties: wire.Properties = {};
  for (const [key, value] of Object.entries(metadata)) {
    if (value === undefined) continue;
    if (typeof value !== "string") {
      throw new TypeError(`the metadata ${key} must be a string; use String(value)`);
    }
    properties[PREFIX + key] = value;
  }
  return properties;
}

export function fromProperties(properties: wire.Properties = {}): Metadata {
  const entries = [];
  for (const name in properties) {
    if (name.startsWith(PREFIX)) entries.push([name.slice(PREFIX.length), properties[name]]);
  }
  return entries.length === 0 ? {} : (Object.fromEntries(entries) as Metadata);
}
