import { Batcher } from "./batcher.js";
import { type Connection, POLL_MS } from "./connection.js";
import { Ends } from "./ends.js";
import { fromFailure, hasCode, isQueueMissing, serverTooOld, Unavailable } from "./errors.js";
import { finite } from "./message.js";
import type * as wire from "./wire.js";

/** The least `apiLevel` of a server that has all the calls and fields in this library. */
const API_LEVEL = 2;
const LONG_WAIT_MS = 5000;
/** A queue that sets none has that of its sidecar, which is this by default. */
const JOB_TIMEOUT_MS = 3 * 3_600_000;

export type Method = "GET" | "POST" | "PUT" | "DELETE";

interface Description {
  apiLevel?: number;
  settings: { ordered?: boolean; jobTimeoutMs?: number };
  warnings?: string[];
}

/** The calls about one queue at one server. Only sends and receives create the queue. */
export class RemoteQueue {
  readonly path: string;
  readonly sends: Batcher<wire.Message, wire.Sent>;
  /** Yields the job without its result, or `undefined` if no broker has it. */
  readonly statuses: Batcher<string, wire.Job | undefined>;
  readonly ends: Ends;
  #hasWaitedLong = false;
  #description?: Description;
  /** Unlike the description, they stay while a missing queue is created again. */
  #settings: Description["settings"] = {};
  #warnings: string[] = [];

  constructor(
    readonly connection: Connection,
    readonly name: string,
    private readonly settings: object = {},
  ) {
    this.path = `/topics/${encodeURIComponent(name)}/groups/${encodeURIComponent(name)}`;
    this.sends = new Batcher(connection, {
      submit: (messages) => this.#send(messages),
      size: (message) => message.body.length,
      orderKey: (message) => message.messageGroup,
    });
    this.statuses = new Batcher(connection, {
      submit: (ids) => this.#statuses(ids),
      size: (id) => id.length,
    });
    this.ends = new Ends((ids, signal) => connection.repeat(() => this.#poll(ids, signal), signal));
  }

  /** Creates the queue unless it is known to exist. */
  async create(signal?: AbortSignal): Promise<Description> {
    return this.#description ?? this.#put(signal);
  }

  /** Makes one try to state the settings again. Returns false in an outage. */
  async restate(signal: AbortSignal): Promise<boolean> {
    try {
      await this.#put(signal);
    } catch (error) {
      if (error instanceof Unavailable || signal.aborted) return false;
      this.connection.warn(`cannot state the settings of ${this.name} again: ${String(error)}`);
    }
    return true;
  }

  async #put(signal?: AbortSignal): Promise<Description> {
    const path = `/queues/${this.name}`;
    const description = await this.connection.request<Description>(path, this.settings, {
      method: "PUT",
      signal,
    });
    if ((description.apiLevel ?? 0) < API_LEVEL) throw serverTooOld();
    this.#description = description;
    this.#settings = description.settings;
    const warnings = description.warnings ?? [];
    for (const warning of warnings) {
      if (!this.#warnings.includes(warning)) this.connection.warnRarely(warning);
    }
    this.#warnings = warnings;
    return description;
  }

  /** Changes settings, by default to the stated ones. It creates a queue that is missing. */
  async update(changes: object = this.settings): Promise<void> {
    // Here null would restore the default.
    for (const [name, value] of Object.entries(changes)) finite(name, value);
    const { connection } = this;
    const path = `/queues/${this.name}`;
    this.#description = await connection.repeat(async () => {
      const put = await connection.request<Description>(path, this.settings, { method: "PUT" });
      if ((put.apiLevel ?? 0) < API_LEVEL) throw serverTooOld();
      return connection.request<Description>(path, changes, { method: "PATCH" });
    });
    this.#settings = this.#description.settings;
  }

  /** Pauses or resumes the queue. */
  async manage(verb: "pause" | "resume", body: object): Promise<void> {
    const { connection } = this;
    await connection.repeat(() => connection.request(`/queues/${this.name}/${verb}`, body));
  }

  /** Deletes the queue. One that is missing counts as deleted, so a retry is safe. */
  async delete(): Promise<void> {
    const { connection } = this;
    const path = `/queues/${this.name}`;
    try {
      await connection.repeat(() => connection.request(path, undefined, { method: "DELETE" }));
    } catch (error) {
      if (!hasCode(error, "QUEUE_NOT_FOUND")) throw error;
    }
    this.#description = undefined;
  }

  /** Asks once for the settings, which a command may have changed. */
  async refreshSettings(signal: AbortSignal): Promise<void> {
    const description = await this.connection
      .request<Description>(`/queues/${this.name}`, undefined, { method: "GET", signal })
      .catch(() => undefined);
    if (description) this.#settings = description.settings;
  }

  get jobTimeoutMs(): number {
    return this.#settings.jobTimeoutMs ?? JOB_TIMEOUT_MS;
  }

  async receive(
    request: { waitMs: number; session?: string },
    signal?: AbortSignal,
  ): Promise<wire.Received[]> {
    type Response = { messages: wire.Received[] };
    await this.create(signal);
    try {
      const options = { waitMs: request.waitMs, signal };
      return (await this.connection.request<Response>(`${this.path}/receive`, request, options))
        .messages;
    } catch (error) {
      throw this.recreateAfter(error as Error);
    }
  }

  /** Makes one try of a call about schedules. As a send does, it creates a missing queue. */
  async callSchedules<Response>(
    method: Method,
    path: string,
    body?: object,
    signal?: AbortSignal,
  ): Promise<Response> {
    await this.create(signal);
    try {
      const address = `/queues/${this.name}/schedules${path}`;
      return await this.connection.request<Response>(address, body, { method, signal });
    } catch (error) {
      throw this.recreateAfter(error as Error);
    }
  }

  /** Takes a step in a join whose children go to this queue, through any outage. */
  async join(
    handle: string,
    name: string,
    request: wire.Join,
    signal: AbortSignal,
  ): Promise<wire.JoinAnswer> {
    const call = async (createsQueue: boolean) => {
      if (createsQueue) await this.create(signal);
      const path = `/leases/${handle}/joins/${name}`;
      return this.connection.request<wire.JoinAnswer>(path, request, { signal });
    };
    try {
      return await this.connection.repeat(() => call(request.children !== undefined), signal);
    } catch (error) {
      if (!isQueueMissing(error)) throw error;
      this.#description = undefined;
      return this.connection.repeat(() => call(true), signal);
    }
  }

  /** Asks for the status of jobs. With `waitMs`, only those that have ended are described. */
  async read(
    request: { ids: string[]; waitMs?: number; results?: boolean },
    signal?: AbortSignal,
  ): Promise<wire.Jobs> {
    try {
      return await this.connection.request(`${this.path}/status`, request, {
        waitMs: request.waitMs,
        signal,
      });
    } catch (error) {
      if (isQueueMissing(error)) return { jobs: [], notFound: request.ids, pending: [] };
      throw error;
    }
  }

  async #poll(ids: string[], signal: AbortSignal): Promise<wire.Jobs> {
    const waitMs = this.#hasWaitedLong ? POLL_MS : LONG_WAIT_MS;
    const response = await this.read({ ids, waitMs }, signal);
    if (!this.#hasWaitedLong && response.pending.length === ids.length) {
      this.#hasWaitedLong = true;
      this.#explainWait(ids[0] ?? "", signal).catch(() => undefined);
    }
    return response;
  }

  /** A misspelt name or a forgotten worker would otherwise be an endless silence. */
  async #explainWait(id: string, signal: AbortSignal): Promise<void> {
    const path = `${this.path}/jobs/${encodeURIComponent(id)}`;
    const job = await this.connection.request<wire.Job>(path, undefined, { method: "GET", signal });
    if (job.state === "retrying" && job.error) {
      this.connection.warn(`job ${id} waits for a retry: ${job.error.split("\n")[0]}`);
    } else if (job.reason?.reason === "no_consumer") {
      this.connection.warn(`queue ${this.name} has no worker; start one, or check that name`);
    }
  }

  async #statuses(ids: string[]): Promise<(wire.Job | Error | undefined)[]> {
    const { jobs, pending } = await this.read({ ids, results: false });
    const outcomes = new Map<string, wire.Job | Error>(jobs.map((job) => [job.messageId, job]));
    for (const id of pending) {
      outcomes.set(id, new Unavailable("a broker that may have the job does not respond"));
    }
    return ids.map((id) => outcomes.get(id));
  }

  async #send(messages: wire.Message[]): Promise<(wire.Sent | Error)[]> {
    type Response = wire.Results<wire.Sent>;
    await this.create();
    const path = `/topics/${this.name}/messages/batch`;
    try {
      // With `partial`, one caller's malformed message does not fail those of the others.
      const { results } = await this.connection.request<Response>(path, {
        messages,
        partial: true,
      });
      const outages = new Map<string | undefined, wire.Failure>();
      return results.map((sent, index) => {
        const { error, warnings } = sent;
        for (const warning of warnings ?? []) this.connection.warnRarely(warning);
        if (!error) return sent;
        // After a failure, the server rejects later jobs of its order key. They share its retry.
        const key = messages[index]?.messageGroup;
        if (key && error.retryable) outages.set(key, error);
        return this.#prepareRepeat(
          fromFailure(outages.get(key) ?? error),
          messages.slice(index, index + 1),
        );
      });
    } catch (error) {
      throw this.#prepareRepeat(error as Error, messages);
    }
  }

  #prepareRepeat(error: Error, messages: wire.Message[]): Error {
    // `once` needs every broker, so a message gets it only if it may have been stored.
    if (
      error instanceof Unavailable &&
      !hasCode(error.cause, "ECONNREFUSED", "TOO_MANY_REQUESTS", "QUEUE_FULL")
    ) {
      for (const message of messages) message.once = true;
    }
    return this.recreateAfter(error);
  }

  /** Lets the next try create a queue that was deleted. */
  recreateAfter(error: Error): Error {
    if (!isQueueMissing(error)) return error;
    this.#description = undefined;
    return new Unavailable(error.message, { cause: error });
  }
}
