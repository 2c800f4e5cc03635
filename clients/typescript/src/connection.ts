import type { Dispatcher } from "undici";
import Pool from "undici/lib/dispatcher/pool.js";
import { fromResponse, Unavailable, unreachable } from "./errors.js";
import type { Target } from "./events.js";
import { backoffMs, pause } from "./time.js";

/** The longest wait that a request asks of the server. Proxies commonly allow 30 s or more. */
export const POLL_MS = 20_000;
const RESPONSE_MS = 15_000;
const CONNECT_MS = 5000;
const WARNING_INTERVAL_MS = 30_000;
const WARNINGS_MAX = 100;

export interface RequestOptions {
  method?: "GET" | "POST" | "PUT" | "PATCH" | "DELETE";
  /** The time for which the server may hold the request. */
  waitMs?: number;
  signal?: AbortSignal;
}

/** Makes HTTP calls to one server. */
export class Connection {
  readonly #pool: Pool;
  readonly #warnedAt = new Map<string, number>();

  constructor(
    readonly target: Target,
    readonly timeoutMs: number,
    readonly warn: (text: string) => void,
  ) {
    const connect = { ca: target.ca, timeout: CONNECT_MS };
    this.#pool = new Pool(target.origin, { connect, allowH2: false, bodyTimeout: RESPONSE_MS });
  }

  /** Makes one request. `dispatch` takes two thirds of the CPU time of undici's `request`. */
  request<Response>(
    path: string,
    body: object | undefined,
    options: RequestOptions = {},
  ): Promise<Response> {
    const { method = "POST", waitMs = 0, signal } = options;
    const { target } = this;
    const { origin, prefix, headers } = target;
    return new Promise((resolve, reject) => {
      signal?.throwIfAborted();
      const parts: Buffer[] = [];
      let status = 0;
      let controller: Dispatcher.DispatchController | undefined;
      const abort = () => {
        reject(signal?.reason as Error);
        controller?.abort(new Error("aborted"));
      };
      const request = {
        method,
        path: prefix + path,
        headers,
        body: JSON.stringify(body),
        headersTimeout: waitMs + RESPONSE_MS,
      };
      signal?.addEventListener("abort", abort);
      this.#pool.dispatch(request, {
        onRequestStart(started) {
          controller = started;
          if (signal?.aborted) abort();
        },
        onResponseStart: (_, code) => (status = code),
        onResponseData: (_, part) => parts.push(part),
        onResponseEnd() {
          signal?.removeEventListener("abort", abort);
          const text = Buffer.concat(parts).toString();
          if (status !== 200) return reject(fromResponse(status, text, target.isProven));
          try {
            resolve(JSON.parse(text) as Response);
            target.isProven = true;
          } catch (error) {
            // A proxy may have cut the body short.
            reject(unreachable(origin, error));
          }
        },
        onResponseError(_, error) {
          signal?.removeEventListener("abort", abort);
          reject(unreachable(origin, error));
        },
      });
    });
  }

  /** Repeats a call while the server is unavailable: until the signal, or else for the timeout. */
  async repeat<Result>(call: () => Promise<Result>, until?: AbortSignal): Promise<Result> {
    const deadline = until ? Infinity : performance.now() + this.timeoutMs;
    for (let failures = 0; ; failures++) {
      try {
        return await call();
      } catch (error) {
        if (performance.now() >= deadline) throw error;
        await this.backOff(error, failures, until);
      }
    }
  }

  /** Waits before the repetition of a call, or throws if its error is final. */
  async backOff(error: unknown, earlierFailures: number, signal?: AbortSignal): Promise<void> {
    if (!(error instanceof Unavailable)) throw error;
    this.logRetry(error, earlierFailures);
    await pause(backoffMs(earlierFailures), signal);
    signal?.throwIfAborted();
  }

  /** Logs an outage. A single failure is none: a proxy may just have closed an idle connection. */
  logRetry(error: Error, earlierFailures: number): void {
    if (earlierFailures > 0) this.warnRarely(`retrying: ${error.message}`);
  }

  /** Logs a line that many calls may cause. */
  warnRarely(text: string): void {
    const now = performance.now();
    if (now < (this.#warnedAt.get(text) ?? -Infinity) + WARNING_INTERVAL_MS) return;
    if (this.#warnedAt.size >= WARNINGS_MAX) this.#warnedAt.clear();
    this.#warnedAt.set(text, now);
    this.warn(text);
  }
}
