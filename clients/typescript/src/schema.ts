// Checks a job's arguments, and tells a wrong argument from one that only newer code knows.
import { Fail } from "./errors.js";
import { isObject } from "./json.js";

/** Bounds both the memory and the extra validations, also if the keys of an object are data. */
const PATHS_MAX = 100;
const DEPTH_MAX = 8;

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

/** A strict schema has refused a field that it does not know. */
export class UnknownArguments extends Fail {}

/** The schema of one function. */
export class ArgumentCheck {
  readonly #examined = new Set<string>();

  constructor(
    private readonly name: string,
    private readonly schema: Schema,
    private readonly warn: (text: string) => void,
  ) {}

  /** Returns the schema's output, or throws `Fail`. */
  async parse(args: object): Promise<unknown> {
    const { value, issues } = await this.schema["~standard"].validate(args);
    if (issues) {
      const problem = `invalid arguments of ${this.name}: ${issues.map(describeIssue).join("; ")}`;
      throw issues.some(isUnknownKey) ? new UnknownArguments(problem) : new Fail(problem);
    }
    for (const path of missingPaths(args, value, [])) {
      const field = path.map((key) => (typeof key === "number" ? "*" : key)).join(".");
      if (this.#examined.has(field) || this.#examined.size >= PATHS_MAX) continue;
      this.#examined.add(field);
      if (await this.#ignores(args, path)) {
        const advice = "a strict schema would leave such jobs to newer workers";
        this.warn(`the schema of ${this.name} drops the argument ${field}; ${advice}`);
      }
    }
    return value;
  }

  /** A transform may have renamed the field. A schema that knows the field refuses a symbol. */
  async #ignores(args: object, path: Path): Promise<boolean> {
    try {
      return !(await this.schema["~standard"].validate(replaced(args, path, Symbol()))).issues;
    } catch {
      return false;
    }
  }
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
  if (input === output || path.length === DEPTH_MAX) return [];
  if (Array.isArray(input) && Array.isArray(output)) {
    return input.flatMap((item, index) => missingPaths(item, output[index], [...path, index]));
  }
  if (!isObject(input) || !isObject(output)) return [];
  return Object.keys(input).flatMap((key) =>
    key in output ? missingPaths(input[key], output[key], [...path, key]) : [[...path, key]],
  );
}

function replaced(data: unknown, [key, ...rest]: Path, value: unknown): unknown {
  if (key === undefined) return value;
  const inner = replaced((data as Record<string, unknown>)[key], rest, value);
  return Array.isArray(data)
    ? data.with(Number(key), inner)
    : { ...(data as object), [key]: inner };
}

function describeIssue({ message, path = [] }: Issue): string {
  const keys = path.map((part) => String(typeof part === "object" ? part.key : part));
  return keys.length > 0 ? `${keys.join(".")}: ${message}` : message;
}
