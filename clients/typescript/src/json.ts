type Plain = string | number | boolean | null | undefined | readonly Plain[] | PlainObject;
type PlainObject = { [key: string]: Plain };
type Lossy =
  | bigint
  | symbol
  | ReadonlyMap<unknown, unknown>
  | ReadonlySet<unknown>
  | PromiseLike<unknown>
  | ((...args: never) => unknown);

/** The platform gives these a `toJSON`, from which nobody restores them. */
type Converted = Date | URL | Uint8Array;

/** The type of a value that was stored as JSON. A `Date`, a `Map` and the like are `never`. */
export type Json<T> = 0 extends 1 & T
  ? T
  : T extends Plain
    ? T
    : T extends Converted
      ? never
      : T extends { toJSON(): infer Stored }
        ? Stored
        : T extends Lossy
          ? never
          : T extends object
            ? { [Key in keyof T]: Json<T[Key]> }
            : T;

/** The tags of those classes. A `Buffer` has that of `Uint8Array`. */
const CONVERTED = /^\[object (Date|URL|Uint8Array|Temporal\.\w+)]$/;

/** Returns JSON text, or throws if a part of the value would not arrive as it is. */
export function encode(value: unknown, isResult = false): string | undefined {
  return JSON.stringify(value, function (this: Record<string, unknown>, key, stored: unknown) {
    // Any other `toJSON` is the choice of its class's author.
    const part = this[key] !== stored && isConverted(this[key]) ? this[key] : stored;
    // A list of results may have those of handlers that return nothing, which read as null.
    const isGap = part === undefined && Array.isArray(this) && !isResult;
    const loss = isGap ? "undefined in an array" : lossOf(part);
    if (loss === undefined) return stored;
    throw new TypeError(
      `${key || "the value"} is ${loss}, which JSON cannot store; use plain data`,
    );
  });
}

/** Describes a value that is no plain data. */
function lossOf(value: unknown): string | undefined {
  if (typeof value === "number") return Number.isFinite(value) ? undefined : String(value);
  if (typeof value === "bigint") return "a BigInt";
  if (typeof value === "function" || typeof value === "symbol") return `a ${typeof value}`;
  if (typeof value !== "object" || value === null || isPlain(value)) return undefined;
  return `of the class ${value.constructor?.name || "(anonymous)"}`;
}

/** It judges by the prototype's shape, since under Jest `Object` and `Array` exist twice. */
function isPlain(value: object): boolean {
  const prototype: unknown = Object.getPrototypeOf(value);
  if (Array.isArray(value)) return Array.isArray(prototype);
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}

function isConverted(value: unknown): boolean {
  return CONVERTED.test(Object.prototype.toString.call(value));
}

/** Returns the text of a value that `decode` has read, in which a BigInt stands for an integer. */
export function encodeAgain(value: unknown): string | undefined {
  return JSON.stringify(value, (_, part: unknown) =>
    typeof part === "bigint" ? JSON.rawJSON(String(part)) : part,
  );
}

/**
 * Reads arguments, a result or a checkpoint. Other kinds of worker may store text that is not JSON.
 * An integer that a number would change, such as a 64-bit id from Python, becomes a BigInt.
 */
export function decode(text: string | undefined): unknown {
  if (!text) return undefined;
  try {
    const value: unknown = JSON.parse(text);
    return hasUnsafeNumber(value) ? withExactIntegers(text) : value;
  } catch {
    return text;
  }
}

/** A reviver makes parsing slow, so only text that may need one gets here. */
function withExactIntegers(text: string): unknown {
  return JSON.parse(text, (_, part: unknown, { source = "" }: { source?: string } = {}) =>
    isRounded(source) ? BigInt(source) : part,
  );
}

function hasUnsafeNumber(value: unknown): boolean {
  if (typeof value === "number") return Math.abs(value) > Number.MAX_SAFE_INTEGER;
  if (typeof value !== "object" || value === null) return false;
  if (Array.isArray(value)) return value.some(hasUnsafeNumber);
  for (const key in value) {
    if (hasUnsafeNumber((value as Record<string, unknown>)[key])) return true;
  }
  return false;
}

/** JavaScript itself writes 2 ** 60 as 1152921504606847000, which stays a number. */
function isRounded(token: string): boolean {
  return /^-?\d{16,}$/.test(token) && String(Number(token)) !== token;
}

export function isObject(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}
