// Tells a module that a development server has loaded again from a second use of a name.

/** The place and the time of a definition. */
export interface Origin {
  /** The caller's file, without a query. */
  file: string;
  query: string;
  /** Equal for all definitions in one turn of the event loop. */
  turn: object;
}

let turn: object | undefined;

/** Returns the origin of the running call of `method`. */
export function originOf(method: (...args: never) => unknown): Origin {
  if (!turn) {
    turn = {};
    setImmediate(() => (turn = undefined)).unref();
  }
  const trace: { stack?: unknown } = {};
  Error.captureStackTrace(trace, method);
  const frame = /^ +at (?:.*? \()?([^?\n]*)(\?.*)?:\d+:\d+\)?$/m.exec(String(trace.stack));
  return { file: frame?.[1] ?? "", query: frame?.[2] ?? "", turn };
}

/** Returns whether the second definition comes from a reload of the first one's module. */
export function isReload(first: Origin, second: Origin): boolean {
  // Node loads a module again only under another URL, such as `jobs.js?v=2`.
  if (first.file === second.file && first.query !== second.query) return true;
  // A bundler's file names say nothing: Next.js has several modules in a file, and renames it.
  return process.env.NODE_ENV === "development" && first.turn !== second.turn;
}
