// Turns a call into a message, and names jobs.
import { createHash, randomUUID } from "node:crypto";
import { encode, isObject } from "./json.js";
import { type Metadata, toProperties } from "./metadata.js";
import { checkOptions } from "./options.js";
import type { Transaction } from "./outbox.js";
import { milliseconds, timeOf } from "./time.js";
import type * as wire from "./wire.js";

const ID_BYTES_MAX = 256;
const PREFIX_BYTES_MAX = 100;
const PRIORITY_MAX = 9;
const JOB_SETTINGS = [
  "retries",
  "retryDelayMs",
  "maxRetryDelayMs",
  "retryJitterPercent",
  "jobTimeoutMs",
] as const;
const SEND_OPTIONS = [
  "id",
  "priority",
  "tenant",
  "delayMs",
  "runAt",
  "expireAfterMs",
  "expireAt",
  "uniqueKey",
  "uniqueUntil",
  "orderKey",
  "metadata",
  "transaction",
  ...JOB_SETTINGS,
] as const;

/** The settings that a function or a single job can have instead of its queue's. */
export interface JobSettings {
  /** The attempts after the first. */
  retries?: number | undefined;
  /** The delay before the first retry, which doubles with each one. */
  retryDelayMs?: number | undefined;
  /** The longest such delay. */
  maxRetryDelayMs?: number | undefined;
  /** Each delay is shorter by a random part of up to this percentage. */
  retryJitterPercent?: number | undefined;
  /** The longest time of one attempt. It cannot exceed the queue's. */
  jobTimeoutMs?: number | undefined;
}

/** The name of a function, or that and the settings which go with each of its jobs. */
export type Naming = string | ({ name: string } & JobSettings);

/** The options of one job. */
export interface SendOptions extends JobSettings {
  /** From 0 to 9, by default 5. Higher ones go first. */
  priority?: number | undefined;
  /** Tenants get fair shares of the workers. */
  tenant?: string | undefined;
  /** The time until the job is due, up to a year. */
  delayMs?: number | undefined;
  /** The time at which it is due, instead. */
  runAt?: Date | undefined;
  /** No attempt begins later than this after the job is due. */
  expireAfterMs?: number | undefined;
  /** The time after which no attempt begins, instead. */
  expireAt?: Date | undefined;
  /** While a job with this key is unfinished, `send` returns that job. */
  uniqueKey?: string | undefined;
  /** With `started`, the unique key is free as soon as the job has begun. */
  uniqueUntil?: "started" | "ended" | undefined;
  /** While the server retains a job with this id, in any state, `send` returns that job. */
  id?: string | undefined;
  /** In an ordered queue, jobs with the same key run one at a time, in order. */
  orderKey?: string | undefined;
  /** Texts that the handler and its hooks read as `job.metadata`. */
  metadata?: Metadata | undefined;
  /** A client of PostgreSQL. The job exists if and only if its current transaction commits. */
  transaction?: Transaction | undefined;
}

type Settings = Pick<wire.Message, keyof JobSettings>;

/** What all messages of a function have. */
export interface Template {
  tag: string;
  settings?: Settings;
}

export function templateOf(naming: Naming): Template {
  if (typeof naming !== "object") return { tag: checkName(naming) };
  checkOptions(naming, ["name", ...JOB_SETTINGS]);
  return { tag: checkName(naming.name), settings: settingsOf(naming) };
}

function settingsOf(own: JobSettings, usual: JobSettings = {}): Settings {
  return {
    retries: finite("retries", own.retries) ?? usual.retries,
    retryDelayMs: milliseconds("retryDelayMs", own.retryDelayMs) ?? usual.retryDelayMs,
    maxRetryDelayMs: milliseconds("maxRetryDelayMs", own.maxRetryDelayMs) ?? usual.maxRetryDelayMs,
    retryJitterPercent:
      finite("retryJitterPercent", own.retryJitterPercent) ?? usual.retryJitterPercent,
    jobTimeoutMs: milliseconds("jobTimeoutMs", own.jobTimeoutMs) ?? usual.jobTimeoutMs,
  };
}

/** JSON would turn NaN and Infinity into null, which counts as absent. */
export function finite<Value>(name: string, value: Value): Value {
  if (typeof value !== "number" || Number.isFinite(value)) return value;
  throw new RangeError(`${name} must be a finite number, not ${value}`);
}

export function newMessage(
  template: Template,
  args: unknown,
  options: SendOptions | undefined,
): wire.Message {
  const { tag, settings } = template;
  // Most sends have no options, and each absent field would still cost time in JSON.
  if (options === undefined) {
    const message = { tag, body: bodyOf(tag, args), messageId: randomId() };
    return settings ? { ...message, ...settings } : message;
  }
  checkOptions(options, SEND_OPTIONS);
  const { id, priority, tenant, delayMs, runAt, expireAfterMs, expireAt, uniqueKey, orderKey } =
    options;
  // The server would take it as the most urgent, while other queues mean the opposite by it.
  if (priority !== undefined && priority > PRIORITY_MAX) {
    throw new RangeError(`priority must be from 0 to ${PRIORITY_MAX}, and higher ones go first`);
  }
  return {
    tag,
    body: bodyOf(tag, args),
    messageId: id === undefined ? randomId() : checkId(id),
    once: id === undefined ? undefined : true,
    uniqueKey,
    uniqueUntil: options.uniqueUntil,
    messageGroup: orderKey,
    tenant,
    priority,
    delayMs: milliseconds("delayMs", delayMs),
    deliverAt: timeOf("runAt", runAt),
    expireAfterMs: milliseconds("expireAfterMs", expireAfterMs),
    expireAt: timeOf("expireAt", expireAt),
    properties: options.metadata === undefined ? undefined : toProperties(options.metadata),
    ...settingsOf(options, settings),
  };
}

function bodyOf(tag: string, args: unknown): string {
  const body = encode(args) ?? "{}";
  if (!body.startsWith("{")) throw new TypeError(`the arguments of ${tag} must be one object`);
  return body;
}

export function checkCall(call: unknown): void {
  if (!isObject(call) || !call.target) {
    throw new TypeError("a join or a schedule takes calls; write yourJob.call(args)");
  }
}

/** Checks the name of a function, a schedule or a join. */
export function checkName(name: string): string {
  if (typeof name !== "string") throw new TypeError("a name is missing; give it as a string");
  if (/^[\w.:-]{1,64}$/.test(name) && !name.startsWith("waybill.")) return name;
  throw new TypeError(
    `invalid name "${name}"; use 1 to 64 letters, digits or any of _-.: and no prefix "waybill."`,
  );
}

/** Ids share requests, so an invalid one must not get into any. */
export function checkId(id: string): string {
  if (typeof id !== "string") throw new TypeError("a job's id must be a string; use String(id)");
  if (id.trim() && !/[\p{Cc}\p{Cs}]/u.test(id) && Buffer.byteLength(id) <= ID_BYTES_MAX) return id;
  throw new TypeError(`a job's id must have 1 to ${ID_BYTES_MAX} bytes, and no control character`);
}

export function randomId(): string {
  return randomUUID().replaceAll("-", "");
}

export function digest(text: string): string {
  return createHash("sha256").update(text).digest("hex").slice(0, 32);
}

export function childId(parentId: string, joinName: string, index: number): string {
  return `${prefixOf(parentId, joinName)}/${index}`;
}

export function prefixOf(parentId: string, joinName: string): string {
  const prefix = `${parentId}/${joinName}`;
  return Buffer.byteLength(prefix) > PREFIX_BYTES_MAX ? digest(prefix) : prefix;
}
