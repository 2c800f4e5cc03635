// What SIGHUP means to the command.
import { closeSync, constants, openSync } from "node:fs";
import { isatty } from "node:tty";

const STREAMS = [0, 1, 2];

/**
 * Node resets the ignored SIGHUP that `nohup` hands down. What remains of `nohup` is a process that
 * belongs to a terminal, and has none of its streams there.
 */
export function isUnderNohup(): boolean {
  if (STREAMS.some((stream) => isatty(stream))) return false;
  try {
    closeSync(openSync("/dev/tty", constants.O_RDONLY | constants.O_NONBLOCK));
    return true;
  } catch {
    return false;
  }
}

/** Lets the process go on without its terminal. A worker's child needs this too, unsignalled. */
export function outlastTerminal(): void {
  for (const stream of [process.stdout, process.stderr]) stream.on("error", () => undefined);
  const terminals = STREAMS.filter((stream) => isatty(stream));
  // Node aborts at its exit if it cannot restore the settings of a terminal that it still has open.
  process.on("exit", () => {
    for (const stream of terminals) if (!isatty(stream)) closeSync(stream);
  });
}

/** Returns a signal that aborts at the first SIGHUP, except under `nohup`. */
export function listenToHangup(): AbortSignal {
  const controller = new AbortController();
  const isIgnored = isUnderNohup();
  process.on("SIGHUP", () => {
    if (!isIgnored) controller.abort();
  });
  return controller.signal;
}
