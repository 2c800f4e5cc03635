// One test's queue, behind a proxy that records the library's requests and can lose responses.
import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdirSync, symlinkSync, writeFileSync } from "node:fs";
import { createServer, type IncomingMessage, request, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { pipeline } from "node:stream/promises";
import { text } from "node:stream/consumers";
import type { TestContext } from "node:test";
import {
  Client,
  type Job,
  JobFailed,
  Queue,
  type QueueOptions,
  type Run,
  type Status,
  work,
  type WorkOptions,
} from "waybill-queue";
import { newFolder, node, PACKAGE, Process, type Server, until, WAYBILL } from "./processes.js";

interface Exchange {
  path: string;
  body: string;
  response: ServerResponse;
}

let queues = 0;

export class Scene {
  readonly name = `queue-${++queues}`;
  readonly warnings: string[] = [];
  readonly logger = { warn: (line: string) => this.warnings.push(line) };
  readonly client: Client;
  readonly queue: Queue;
  /** Runs once the server has responded. If it returns true, the response is lost. */
  loses: (exchange: Exchange) => boolean | Promise<boolean> = () => false;
  /** If it returns true, the proxy responds with `refusal`, and the server sees nothing. */
  refuses: (exchange: Exchange) => boolean = () => false;
  refusal = 502;
  readonly #exchanges: Exchange[] = [];
  readonly #stops: (() => Promise<void>)[] = [];

  private constructor(
    public server: Server,
    readonly endpoint: string,
    options: QueueOptions,
  ) {
    this.client = new Client({ endpoint, logger: this.logger });
    this.queue = this.sameQueue(options);
  }

  static async open(test: TestContext, server: Server, options: QueueOptions = {}): Promise<Scene> {
    const proxy = createServer({ keepAliveTimeout: 600_000 }).listen(0, "127.0.0.1");
    await once(proxy, "listening");
    const scene = new Scene(server, `127.0.0.1:${(proxy.address() as AddressInfo).port}`, options);
    proxy.on("request", (from, to) => void scene.#forward(from, to).catch(() => to.destroy()));
    test.after(() =>
      Promise.all(scene.#stops.map((stop) => stop())).finally(() =>
        proxy.close().closeAllConnections(),
      ),
    );
    return scene;
  }

  /** Returns the queue as another version of the application has it. */
  sameQueue(options: QueueOptions = {}): Queue {
    return new Queue(this.name, { client: this.client, ...options });
  }

  /** Returns a further queue, whose name begins with that of the first. */
  otherQueue(suffix: string | number, options: QueueOptions = {}): Queue {
    return new Queue(`${this.name}-${suffix}`, { client: this.client, ...options });
  }

  requests(pathEnd: string): Exchange[] {
    return this.#exchanges.filter(({ path }) => path.endsWith(pathEnd));
  }

  /** Returns the distinct ids with this prefix that the library has sent, without the prefix. */
  sentIds(prefix: string): string[] {
    const ids = this.requests("/batch").flatMap(({ body }) =>
      (JSON.parse(body) as { messages: { messageId: string }[] }).messages.map(
        (it) => it.messageId,
      ),
    );
    return [...new Set(ids)]
      .filter((id) => id.startsWith(prefix))
      .map((id) => id.slice(prefix.length));
  }

  /** Starts a worker, and returns the function that stops it. */
  work(options: WorkOptions = {}, queue: Queue | Queue[] = this.queue): () => Promise<void> {
    const controller = new AbortController();
    const all = { signal: controller.signal, drainTimeoutMs: 0, ...options };
    const done = Array.isArray(queue) ? work(queue, all) : queue.work(all);
    const stop = () => {
      controller.abort();
      return done;
    };
    this.#stops.push(stop);
    return stop;
  }

  /** Runs a script, which has the variable `queue`, in another process. */
  spawn(script: string, variables: object = {}): Process {
    const start = `import { Queue } from "waybill-queue"; const queue = new Queue("${this.name}");`;
    const process = node(["--input-type=module", "-e", start + script], {
      WAYBILL_ENDPOINT: this.endpoint,
      ...variables,
    });
    this.#stops.push(() => process.kill());
    return process;
  }

  /** Returns the folder of an application. Its app.mjs exports `queue`, and then has this code. */
  application(code: string): string {
    const folder = newFolder();
    mkdirSync(join(folder, "node_modules"));
    symlinkSync(PACKAGE, join(folder, "node_modules/waybill-queue"));
    const start = `import { Queue, work } from "waybill-queue";
      export const queue = new Queue("${this.name}");`;
    writeFileSync(join(folder, "app.mjs"), start + code);
    return folder;
  }

  /** Runs Node in a folder. */
  start(folder: string, args: string[], variables: object = {}): Process {
    const process = node(args, { WAYBILL_ENDPOINT: this.endpoint, ...variables }, folder);
    this.#stops.push(() => process.kill());
    return process;
  }

  /** Calls the server without the library. */
  async call<Response>(path: string, body: object = {}, method = "POST"): Promise<Response> {
    const response = await fetch(`http://${this.server.endpoint}/v1/${path}`, {
      method,
      body: JSON.stringify(body),
    });
    if (!response.ok) assert.fail(await response.text());
    return (await response.json()) as Response;
  }

  act<Response>(action: string, body: object = { all: true }): Promise<Response> {
    return this.call(`topics/${this.name}/groups/${this.name}/${action}`, body);
  }

  async sendRaw(message: object): Promise<string> {
    await this.call(`queues/${this.name}`, {}, "PUT");
    return (await this.call<{ messageId: string }>(`topics/${this.name}/messages`, message))
      .messageId;
  }

  sendTick(schedule: string, time: number): Promise<string> {
    const at = new Date(time).toISOString().replace(".000", "");
    return this.sendRaw({ tag: "waybill.tick", body: { schedule, at } });
  }

  /** Makes the only job one that no worker has known for a long time. */
  async outlastRollout(): Promise<void> {
    await this.act("retry");
    const { messages } = await this.act<{ messages: [{ receiptHandle: string }] }>("receive", {});
    const checkpoint = { $waybill: { unknownSince: Date.now() - 601_000 } };
    await this.call(`leases/${messages[0].receiptHandle}/nack`, {
      count: false,
      delayMs: 0,
      checkpoint,
    });
  }

  command(...words: string[]): Promise<string> {
    return new Process(WAYBILL, [...words, "--broker", this.server.broker]).succeeds();
  }

  async #forward(from: IncomingMessage, response: ServerResponse): Promise<void> {
    const { method, headers, url: path = "" } = from;
    const exchange = { path, body: await text(from), response };
    this.#exchanges.push(exchange);
    if (response.destroyed || this.refuses(exchange)) {
      return void response.writeHead(this.refusal).end("<html>The proxy has failed</html>");
    }
    const upstream = request(`http://${this.server.endpoint}${path}`, {
      method,
      headers,
      agent: false,
    });
    upstream.on("error", () => response.destroy()).end(exchange.body);
    response.on("close", () => upstream.destroy());
    const [answer] = (await once(upstream, "response")) as [IncomingMessage];
    if (await this.loses(exchange)) response.destroy();
    else await pipeline(answer, response.writeHead(answer.statusCode ?? 502));
  }
}

export function reaches(run: Run, state: Status["state"]): Promise<void> {
  return until(async () => (await run.status().catch(() => undefined))?.state === state);
}

export async function failureOf(run: Run): Promise<Status> {
  const error = await run.result().catch((thrown: unknown) => thrown);
  assert(error instanceof JobFailed, `the job has not failed: ${String(error)}`);
  return error.status;
}

/** Waits until the job must stop, and returns the reason. */
export async function stopOf({ signal }: Pick<Job, "signal">): Promise<string> {
  if (!signal.aborted) await once(signal, "abort");
  return (signal.reason as { reason: string }).reason;
}
