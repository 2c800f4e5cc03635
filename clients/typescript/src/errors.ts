import type { Status } from "./status.js";
import { milliseconds } from "./time.js";
import type * as wire from "./wire.js";

/** The base of the errors that calls to the server throw. */
export class WaybillError extends Error {
  override name = "WaybillError";
}

/** The server has refused the call, and would refuse it again. */
export class Rejected extends WaybillError {
  override name = "Rejected";

  constructor(
    /** A stable name, such as `FORBIDDEN`. */
    readonly code: string,
    message: string,
  ) {
    super(message);
  }
}

/** The server was unreachable, full or overloaded. The call may have taken effect. */
export class Unavailable extends WaybillError {
  override name = "Unavailable";
}

/** The server has no such job, or no longer has its result. */
export class JobNotFound extends WaybillError {
  override name = "JobNotFound";

  constructor(id: string, advice = "check the id, the queue and its retention") {
    super(`job ${id} or its result is not stored; ${advice}`);
  }
}

/** The job has ended without a success. */
export class JobFailed extends WaybillError {
  override name = "JobFailed";

  constructor(readonly status: Status) {
    super(
      `job ${status.id} has ended as ${status.state}${status.error ? `: ${status.error}` : ""}`,
    );
  }
}

/** Throw it to fail the job without a retry. */
export class Fail extends Error {
  override name = "Fail";
}

/** Throw it to retry the job after a delay of your choice. The attempt counts. */
export class RetryAfter extends Error {
  override name = "RetryAfter";

  constructor(
    readonly delayMs: number,
    message = `the job asked for a retry in ${delayMs} ms`,
  ) {
    super(message);
    this.delayMs = milliseconds("delayMs", delayMs) ?? 0;
  }
}

/** Throw it to run the job again after a delay, without using an attempt. */
export class Snooze extends Error {
  override name = "Snooze";

  constructor(readonly delayMs: number) {
    super(`the job runs again in ${delayMs} ms; let this error pass`);
    this.delayMs = milliseconds("delayMs", delayMs) ?? 0;
  }
}

const STOP_CAUSES = {
  cancelled: "it was cancelled",
  timeout: "it has reached its job timeout or stall timeout",
  lost: "this worker has lost its lease",
  shutdown: "its worker is shutting down",
};

/** The reason of `job.signal`. Let it pass, after any cleanup. */
export class Stopped extends Error {
  override name = "Stopped";

  constructor(readonly reason: "cancelled" | "timeout" | "lost" | "shutdown") {
    super(`the job must stop: ${STOP_CAUSES[reason]}`);
  }
}

/** What the server has sent for each rejection. */
const failures = new WeakMap<Rejected, wire.Failure>();

export function fromFailure(failure: wire.Failure): WaybillError {
  const { code, status, reason, message, retryable } = failure;
  if (retryable) return new Unavailable(message, { cause: { code: reason ?? code } });
  // An older server rejects the fields that it lacks, and only newer ones state a status.
  if (status === undefined) return serverTooOld();
  const rejected = new Rejected(code, message);
  failures.set(rejected, failure);
  return rejected;
}

export function serverTooOld(): Rejected {
  const advice = "upgrade its brokers and sidecars first, or install the library of their release";
  return new Rejected("SERVER_TOO_OLD", `the server is older than this library; ${advice}`);
}

/** `isProven` says that Waybill has responded at this endpoint before. */
export function fromResponse(status: number, body: string, isProven = false): WaybillError {
  try {
    const { error } = JSON.parse(body) as { error: wire.Failure };
    if (typeof error.retryable === "boolean") {
      return fromFailure({ ...error, retryable: error.retryable || status === 500 });
    }
  } catch {
    // The response is a proxy's.
  }
  // A proxy whose routes are being changed responds with 404 or the like for a moment.
  const isOutage = isProven && status !== 413;
  const advice = isOutage ? "check the proxy in front of it" : "check the endpoint";
  return fromFailure({
    code: status === 413 ? "PAYLOAD_TOO_LARGE" : "UNEXPECTED_RESPONSE",
    status,
    message: `status ${status} is not from Waybill's port for clients; ${advice}`,
    retryable: isOutage || status === 408 || status === 429 || status >= 500,
  });
}

export function unreachable(url: string, cause: unknown): Unavailable {
  const advice = /certificate/i.test(String(cause))
    ? "use a host that the certificate names, and give its authority as tlsCa or WAYBILL_TLS_CA"
    : "check WAYBILL_ENDPOINT, or start a server with `waybill standalone`";
  return new Unavailable(`no response from ${url} (${String(cause)}); ${advice}`, { cause });
}

export function hasCode(error: unknown, ...codes: string[]): boolean {
  return codes.includes((error as { code?: string } | undefined)?.code ?? "");
}

export function isQueueMissing(error: unknown): boolean {
  return hasCode(error, "TOPIC_NOT_FOUND", "CONSUMER_GROUP_NOT_FOUND");
}

export function hasStatus(error: unknown, ...wanted: number[]): error is Rejected {
  return error instanceof Rejected && wanted.includes(failures.get(error)?.status ?? 0);
}

/** Returns why a job has lost its lease, if the server has rejected a call for that. */
export function stopOf(error: unknown): Stopped["reason"] | undefined {
  if (!hasStatus(error, 409)) return undefined;
  return (failures.get(error)?.reason as Stopped["reason"] | undefined) ?? "lost";
}
