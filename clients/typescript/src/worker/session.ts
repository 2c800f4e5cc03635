import { hostname } from "node:os";
import type { Source } from "../delivery.js";
import { randomId } from "../message.js";
import type { RemoteQueue } from "../remote-queue.js";
import type * as wire from "../wire.js";
import { EarlyStops } from "./early-stops.js";
import type { SessionEvent, SessionTerms } from "./keeper-messages.js";
import type { Hold, Keeper } from "./keeper.js";
import { CLOSE_MS } from "./limits.js";

const QUEUES_MAX = 1024;
/** As long as the overlap of two streams, so pings make no shorter pause fatal. */
const PING_MS = 10_000;

/** Returns a name that leaves room for a dot and a number of five digits. */
export function newWorkerName(sessions: number): string {
  const host = hostname().replace(/[^\w.:-]/g, "-");
  return `${host.slice(0, sessions > 1 ? 77 : 80)}@${randomId().slice(-16)}`;
}

/** Groups the queues that can share a session, which has one user and namespace. */
export function bySession(sources: readonly Source[]): Source[][] {
  const byTarget = new Map<string, Source[][]>();
  for (const source of sources) {
    const { prefix, headers } = source.queue.connection.target;
    const key = JSON.stringify([prefix, headers]);
    const groups = byTarget.get(key) ?? [];
    const last = groups.at(-1);
    if (last && last.length < QUEUES_MAX) last.push(source);
    else byTarget.set(key, [...groups, [source]]);
  }
  return [...byTarget.values()].flat();
}

export interface SessionOptions {
  name: string;
  concurrency: number;
  hasJobs: SessionTerms["hasJobs"];
  onEvent: (event: SessionEvent) => void;
}

/** A worker's proof of life for its queues. While it is open, the server renews the leases. */
export class Session {
  /** By the name of the queue. */
  readonly sources: ReadonlyMap<string, Source>;
  readonly first: RemoteQueue;
  readonly earlyStops = new EarlyStops();
  readonly name: string;
  /** Unset for a single queue, whose calls have its name in their paths. */
  readonly #queues?: string[];
  readonly #close: SessionTerms["close"];
  readonly #hold: Hold;

  constructor(keeper: Keeper, sources: readonly Source[], options: SessionOptions) {
    const { name, concurrency, hasJobs, onEvent } = options;
    this.sources = new Map(sources.map((source) => [source.queue.name, source]));
    this.first = (sources[0] as Source).queue;
    this.name = name;
    const queues = (this.#queues = sources.length > 1 ? [...this.sources.keys()] : undefined);
    const path = queues ? "/sessions" : `/groups/${this.first.name}/sessions`;
    this.#close = queues
      ? { method: "POST", path: `${path}/${name}/close`, body: { queues } }
      : { method: "DELETE", path: `${path}/${name}`, body: {} };
    const pingMs = process.env.WAYBILL_HEARTBEAT_TIMEOUT_MS ? undefined : PING_MS;
    const terms: SessionTerms = {
      target: this.first.connection.target,
      path,
      body: { session: name, queues, concurrency, handles: true, forMs: streamMs(), pingMs },
      hasJobs,
      close: this.#close,
    };
    this.#hold = keeper.hold(terms, onEvent);
  }

  /** Makes one try to receive the jobs of any of its queues. */
  async receive(
    request: { max: number; waitMs: number; attemptId: string },
    signal: AbortSignal,
  ): Promise<wire.Received[]> {
    const queues = this.#queues;
    if (!queues) return this.first.receive({ ...request, session: this.name }, signal);
    for (const { queue } of this.sources.values()) await queue.create(signal);
    try {
      const response = await this.first.connection.request<{ messages: wire.Received[] }>(
        `/sessions/${this.name}/receive`,
        { ...request, queues },
        { waitMs: request.waitMs, signal },
      );
      return response.messages;
    } catch (error) {
      let thrown = error as Error;
      for (const { queue } of this.sources.values()) thrown = queue.recreateAfter(error as Error);
      throw thrown;
    }
  }

  /** Returns the same receive as a part of an ack. */
  next(max: number, attemptId: string): wire.NextJobs {
    const session = this.name;
    const queues = this.#queues;
    return queues
      ? { session, queues, max, attemptId }
      : { session, queue: this.first.name, max, attemptId };
  }

  /** Lets the next streams tell the server how many slots are stuck. */
  setStuck(count: number): void {
    this.#hold.setStuck(count);
  }

  /** Releases the unfinished jobs, without using their attempts. */
  async close(): Promise<void> {
    await this.#hold.drop();
    const { connection } = this.first;
    const { method, path, body } = this.#close;
    const options = { method, signal: AbortSignal.timeout(CLOSE_MS) };
    try {
      await connection.repeat(() => connection.request(path, body, options), options.signal);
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
