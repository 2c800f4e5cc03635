/** The time that a stopped job has for its cleanup. */
export const CLEANUP_MS = 10_000;
/** The longest time for closing a session. */
export const CLOSE_MS = 3000;
