import { readdirSync, readFileSync } from "node:fs";

/** Kills a child process with the programs that its jobs have started. */
export function killGroup(pid: number): void {
  try {
    // Windows has no process groups.
    process.kill(process.platform === "win32" ? pid : -pid, "SIGKILL");
  } catch {
    // All of them have ended.
  }
}

/** Returns whether a child's group has other processes. Only Linux lists them. */
export function mayHaveSubprocesses(child: number): boolean {
  if (process.platform !== "linux") return true;
  const others = readdirSync("/proc").filter((name) => /^\d+$/.test(name) && name !== `${child}`);
  return others.some((pid) => groupOf(pid) === child);
}

function groupOf(pid: string): number | undefined {
  try {
    // The program's name may have any character. State, parent and group follow it.
    const status = readFileSync(`/proc/${pid}/stat`, "latin1");
    return Number(status.slice(status.lastIndexOf(")")).split(" ")[3]);
  } catch {
    return undefined;
  }
}
