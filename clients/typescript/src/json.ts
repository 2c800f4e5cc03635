type Plain = string | number | boolean | null | undefined | readonly Plain[] | PlainObject;
type PlainObject = { [key: string]: Plain };
type Lossy =
  | bigint
  | symbol
  | ReadonlyMap<unknown, unknown>
  | ReadonlySet<unknown>
  | PromiseLike<unknown>
  | ((...args: never) => unknown);

/** The type of a value that was stored as JSON: a `Date` is a string, and a `Map` is `never`. */
export type Json<T> = 0 extends 1 & T
  ? T
  : T extends Plain
    ? T
    : T extends { toJSON(): infer Stored }
      ? Stored
      : T extends Lossy
        ? never
        : T extends object
          ? { [Key in keyof T]: Json<T[Key]> }
          : T;

/** JSON has `{}` for each of these. */
const OPAQUE = [Map, Set, Promise, ArrayBuffer, DataView, Error, RegExp];

/** Returns JSON text, or throws where `JSON.stringify` would lose data or not name the field. */
export function encode(value: unknown): string | undefined {
  return JSON.stringify(value, rejectLossy);
}

function rejectLossy(key: string, value: unknown): unknown {
  let kind;
  if (typeof value === "number" && !Number.isFinite(value)) kind = value;
  else if (typeof value === "bigint") kind = "a BigInt";
  else if (typeof value === "function" || typeof value === "symbol") kind = `a ${typeof value}`;
  else if (isObject(value) && OPAQUE.some((type) => value instanceof type)) {
    kind = `of the class ${value.constructor.name}`;
  } else return value;
  throw new TypeError(`${key || "the value"} is ${kind}, which JSON cannot store; use plain data`);
}

/** Reads a result or a checkpoint. Other kinds of worker may store text that is not JSON. */
export function decode(text: string | undefined): unknown {
  try {
    return text ? JSON.parse(text) : undefined;
  } catch {
    return text;
  }
}

export function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}
