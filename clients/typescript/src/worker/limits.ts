/** The time that a stopped job has for its cleanup. */
export const CLEANUP_MS = 10_000;
/** The longest time for closing a session. */
export const CLOSE_MS = 3000;
/** The nack that returns a job without using its attempt. */
export const RELEASE = { count: false, delayMs: 0 };
/** The nack of a job that outlasts its grace by the time for a cleanup. */
export const STUCK = { stuck: true, error: "the function ignores its stop, and cannot be ended" };
