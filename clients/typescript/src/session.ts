import { hostname } from "node:os";
import { Worker as Thread } from "node:worker_threads";
import { randomId } from "./message.js";
import type { RemoteQueue } from "./remote-queue.js";
import type { SessionEvent, ThreadData } from "./session-thread.js";

/** The build puts session-thread.ts here as text, since a bundler would leave a file behind. */
declare const SESSION_THREAD_SOURCE: string;

const CLOSE_MS = 3000;

/** A worker's proof of life. While it is open, the server renews the worker's leases. */
export class Session {
  readonly name = `${hostname()
    .replace(/[^\w.:-]/g, "-")
    .slice(0, 80)}@${randomId().slice(-16)}`;
  readonly #path: string;
  readonly #thread: Thread;

  constructor(
    private readonly queue: RemoteQueue,
    concurrency: number,
    onEvent: (event: SessionEvent) => void,
    onError: (error: Error) => void,
  ) {
    this.#path = `/groups/${queue.name}/sessions`;
    const body = { session: this.name, concurrency, forMs: streamMs() };
    const workerData: ThreadData = { target: queue.connection.target, path: this.#path, body };
    // The application's loaders and instrumentation must not start a second time.
    const env = { ...process.env, NODE_OPTIONS: "" };
    this.#thread = new Thread(SESSION_THREAD_SOURCE, { eval: true, workerData, env, execArgv: [] });
    this.#thread.on("message", onEvent).on("error", onError);
  }

  /** Releases the unfinished jobs, without using their attempts. */
  async close(): Promise<void> {
    await this.#thread.removeAllListeners("message").terminate();
    const { connection } = this.queue;
    const options = { method: "DELETE", signal: AbortSignal.timeout(CLOSE_MS) } as const;
    try {
      await connection.repeat(
        () => connection.request(`${this.#path}/${this.name}`, {}, options),
        options.signal,
      );
    } catch (error) {
      connection.warn(`cannot close the worker's session, which will expire: ${String(error)}`);
    }
  }
}

function streamMs(): number {
  const text = process.env.WAYBILL_HEARTBEAT_TIMEOUT_MS ?? "";
  const ms = text ? Number(text) : 30_000;
  if (!Number.isInteger(ms) || ms < 1000 || ms > 3_600_000) {
    throw new RangeError(`WAYBILL_HEARTBEAT_TIMEOUT_MS must be from 1000 to 3600000, not ${text}`);
  }
  return ms;
}
