// Ends a child when this process dies, even by SIGKILL. Node cannot ask the kernel for that, so a
// shell waits for the end of a pipe that only this process holds.
import { type ChildProcess, spawn } from "node:child_process";
import type { Socket } from "node:net";

/** systemd signals every process of a service, and the shell must outlast the drain. */
const SCRIPT = `trap '' HUP INT TERM; read -r line; kill -s "$1" -- "$2"`;

/**
 * Sends the signal to `target` if this process ends before the child. A negative target is a group.
 * It does nothing without a shell, as on Windows, or in an image whose processes all end together.
 */
export function tieToThisProcess(
  child: ChildProcess,
  target: number,
  signal: "KILL" | "TERM",
): void {
  if (process.platform === "win32") return;
  try {
    const shell = spawn("/bin/sh", ["-c", SCRIPT, "waybill-lifeline", signal, String(target)], {
      stdio: ["pipe", "ignore", "ignore"],
      detached: true,
      env: {},
    });
    shell.on("error", () => undefined).unref();
    if (shell.pid === undefined) return;
    (shell.stdin as Socket).unref();
    child.once("exit", () => shell.kill("SIGKILL"));
  } catch {
    // The system has no room for a further process.
  }
}
