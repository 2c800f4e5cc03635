import { readFileSync } from "node:fs";
import { Connection } from "./connection.js";
import type { Target } from "./events.js";
import { checkOptions } from "./options.js";
import type { Outbox } from "./outbox.js";
import { globals, TEST_SERVER } from "./test-endpoint.js";

const WARNINGS_MAX = 100;

/** How to reach a server. Variables are read at the first call. */
export interface ClientOptions {
  /** `HOST:PORT` or a URL; by default `WAYBILL_ENDPOINT`, or `127.0.0.1:8081`. */
  endpoint?: string | undefined;
  /** By default `WAYBILL_ACCESS_KEY`. */
  accessKey?: string | undefined;
  /** By default `WAYBILL_SECRET_KEY`. */
  secretKey?: string | undefined;
  /** A PEM file of authorities, which turns TLS on; by default `WAYBILL_TLS_CA`. */
  tlsCa?: string | undefined;
  /** By default `WAYBILL_NAMESPACE`, or else that of the queue in `WAYBILL_QUEUE`. */
  namespace?: string | undefined;
  /** The schema of the SQL function `send`; by default `WAYBILL_OUTBOX_SCHEMA`, or `waybill`. */
  outboxSchema?: string | undefined;
  /** The time during which a call is repeated; by default 30,000. */
  timeoutMs?: number | undefined;
  /** Gets a worker's start and stop, failed attempts and outages; by default `console`. */
  logger?: { warn(message: string): void } | undefined;
}

/** The connections to one server. A client needs no closing. */
export class Client {
  /** @internal */
  readonly outbox: () => Outbox;
  readonly #connect: (testServer?: ClientOptions) => Connection;
  readonly #warn: (text: string) => void;
  readonly #warnings = new Set<string>();
  #connection?: Connection;
  #testServer?: ClientOptions;

  constructor(options: ClientOptions = {}) {
    checkOptions(options, [
      "endpoint",
      "accessKey",
      "secretKey",
      "tlsCa",
      "namespace",
      "outboxSchema",
      "timeoutMs",
      "logger",
    ]);
    const { timeoutMs = 30_000, logger = console, outboxSchema, ...address } = options;
    if (!(timeoutMs >= 0)) throw new RangeError("timeoutMs must be 0 or more");
    this.#warn = (text) => logger.warn(`waybill: ${text}`);
    const namespace = () => address.namespace ?? usualNamespace();
    this.outbox = () => ({
      schema: outboxSchema ?? (process.env.WAYBILL_OUTBOX_SCHEMA || "waybill"),
      namespace: namespace(),
    });
    this.#connect = (testServer) => {
      const variables = testServer ? {} : process.env;
      const target = targetOf({ ...(testServer ?? address), namespace: namespace() }, variables);
      return new Connection(target, timeoutMs, this.#warn);
    };
  }

  /** @internal Logs a line about the application's code, which stays true until that changes. */
  warnOnce(text: string): void {
    if (this.#warnings.has(text) || this.#warnings.size >= WARNINGS_MAX) return;
    this.#warnings.add(text);
    this.#warn(text);
  }

  /** @internal */
  get connection(): Connection {
    if (!this.#connection || this.#testServer !== globals[TEST_SERVER]) {
      this.#connection = this.#connect(globals[TEST_SERVER]);
      this.#testServer = globals[TEST_SERVER];
    }
    return this.#connection;
  }
}

/** A pod of `staging%videos` must not reach production's queues. */
function usualNamespace(): string | undefined {
  const { WAYBILL_NAMESPACE, WAYBILL_QUEUE = "" } = process.env;
  return WAYBILL_NAMESPACE || /^(.+)%/.exec(WAYBILL_QUEUE)?.[1];
}

function targetOf(options: ClientOptions, variables: Record<string, string | undefined>): Target {
  const {
    endpoint = variables.WAYBILL_ENDPOINT || "127.0.0.1:8081",
    accessKey = variables.WAYBILL_ACCESS_KEY,
    secretKey = variables.WAYBILL_SECRET_KEY,
    tlsCa = variables.WAYBILL_TLS_CA,
    namespace,
  } = options;
  const scheme = tlsCa || variables.WAYBILL_TLS === "true" ? "https" : "http";
  const text = endpoint.includes("://") ? endpoint : `${scheme}://${endpoint}`;
  const url = URL.canParse(text) ? new URL(text) : undefined;
  if (!url || url.username || ![`${scheme}:`, "https:"].includes(url.protocol)) {
    throw new TypeError(`the endpoint must be HOST:PORT, or an ${scheme} URL without credentials`);
  }
  if (!accessKey !== !secretKey) {
    throw new TypeError("give both accessKey and secretKey, or neither");
  }
  // No header can carry these, so the server would never get to refuse them.
  if (namespace && /[^\t -~\x80-\xff]/.test(namespace)) {
    const advice = "check the option namespace, or WAYBILL_NAMESPACE";
    throw new TypeError(`the namespace ${JSON.stringify(namespace)} is invalid; ${advice}`);
  }
  const headers: Record<string, string> = {};
  if (accessKey) {
    headers.authorization = `Basic ${Buffer.from(`${accessKey}:${secretKey}`).toString("base64")}`;
  }
  if (namespace) headers["x-mq-namespace"] = namespace;
  const ca = tlsCa ? readFileSync(tlsCa, "utf8") : undefined;
  return { origin: url.origin, prefix: `${url.pathname.replace(/\/$/, "")}/v1`, headers, ca };
}
