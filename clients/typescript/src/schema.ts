// Checks a job's arguments, and tells a wrong argument from one that only newer code knows.
import { Fail } from "./errors.js";
import { isObject } from "./json.js";

/** The part of a Standard Schema that the library uses. */
export interface Schema<Input = unknown, Output = unknown> {
  readonly "~standard": {
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
    readonly validate: (value: unknown) => Validation | Promise<Validation>;
  };
}

interface Validation {
  readonly value?: unknown;
  readonly issues?: readonly Issue[] | undefined;
}

interface Issue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

type Path = (string | number)[];
type Data = Record<string | number, unknown>;

/** A job has a field that its schema refuses as unknown, or would drop. */
export class UnknownArguments extends Fail {}

/** Returns the schema's output for the arguments of a function, or throws `Fail`. */
export async function parseArguments(name: string, schema: Schema, args: object): Promise<unknown> {
  const { value, issues } = await schema["~standard"].validate(args);
  if (issues) {
    const problem = `invalid arguments of ${name}: ${issues.map(describeIssue).join("; ")}`;
    throw issues.some(isUnknownKey) ? new UnknownArguments(problem) : new Fail(problem);
  }
  const missing = missingPaths(args, value, []);
  const [dropped] = missing.length > 0 ? await unreadPaths(schema, args, missing) : [];
  if (!dropped) return value;
  throw new UnknownArguments(`invalid arguments of ${name}: its schema lacks ${dropped.join(".")}`);
}

/** A transform may have renamed a field, so only one that the schema never reads is dropped. */
async function unreadPaths(schema: Schema, args: object, paths: Path[]): Promise<Set<Path>> {
  const unread = new Set(paths);
  const copy = structuredClone(args) as Data;
  for (const path of paths) {
    const owner = path.slice(0, -1).reduce((data, key) => data[key] as Data, copy);
    const key = String(path.at(-1));
    const value = owner[key];
    Object.defineProperty(owner, key, {
      get() {
        unread.delete(path);
        return value;
      },
      set: () => undefined,
    });
  }
  await schema["~standard"].validate(copy);
  return unread;
}

/** The standard has no mark for this issue, so these are the marks of Zod, Valibot and ArkType. */
function isUnknownKey(issue: Issue): boolean {
  const { code, type, expected } = issue as { code?: unknown; type?: unknown; expected?: unknown };
  return (
    code === "unrecognized_keys" ||
    (type === "strict_object" && expected === "never") ||
    expected === "removed"
  );
}

/** Returns the fields of the input that the output lacks. */
function missingPaths(input: unknown, output: unknown, path: Path): Path[] {
  if (input === output) return [];
  if (Array.isArray(input) && Array.isArray(output)) {
    return input.flatMap((item, index) => missingPaths(item, output[index], [...path, index]));
  }
  if (!isObject(input) || !isObject(output)) return [];
  return Object.keys(input).flatMap((key) =>
    key in output ? missingPaths(input[key], output[key], [...path, key]) : [[...path, key]],
  );
}

function describeIssue({ message, path = [] }: Issue): string {
  const keys = path.map((part) => String(typeof part === "object" ? part.key : part));
  return keys.length > 0 ? `${keys.join(".")}: ${message}` : message;
}
