// Child processes, servers and waits. All that a test file starts ends with it.
import assert from "node:assert/strict";
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { after } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

export const ROOT = resolve(import.meta.dirname, "../../..");
export const PACKAGE = join(ROOT, "clients/typescript");
export const PROGRAMS = resolve(ROOT, process.env.WAYBILL_BIN_DIR ?? "target/debug");
export const WAYBILL = join(PROGRAMS, "waybill");
export const SMALL_STORE = { mappedFileSizeCommitLog: 16 << 20, diskMaxUsedSpaceRatio: 100 };

// No test may reach the developer's own server.
for (const name in process.env) if (name.startsWith("WAYBILL_")) delete process.env[name];
delete process.env.SENTRY_DSN;
process.env.WAYBILL_SERVER_BINARY = WAYBILL;
process.env.WAYBILL_CONTEXT = "-";

const scratch = mkdtempSync(join(tmpdir(), "waybill-tests-"));
const children = new Set<ChildProcess>();
const killChildren = () => children.forEach((child) => child.kill("SIGKILL"));
after(() => {
  killChildren();
  // A test that has timed out may still wait for a result, which has no limit.
  setTimeout(() => process.exit(1), 120_000).unref();
});
process.on("SIGTERM", () => process.exit(1));
process.on("exit", () => {
  killChildren();
  rmSync(scratch, { recursive: true, force: true, maxRetries: 5 });
});

export const newFolder = (): string => mkdtempSync(join(scratch, "folder-"));
export const range = (length: number): number[] => Array.from({ length }, (_, index) => index);

export function configFile(settings: object): string {
  const path = join(newFolder(), "config.yaml");
  writeFileSync(path, JSON.stringify(settings));
  return path;
}

export async function until(condition: () => unknown, limitMs = 90_000): Promise<void> {
  const deadline = performance.now() + limitMs;
  while (!(await condition())) {
    assert(performance.now() < deadline, `timed out: ${String(condition)}`);
    await sleep(50);
  }
}

export class Process {
  output = "";
  log = "";
  readonly child: ChildProcess;
  readonly closed: Promise<unknown[]>;

  constructor(program: string, args: string[], variables: object = {}, cwd = PACKAGE) {
    const env = { ...process.env, NODE_TEST_CONTEXT: undefined, FORCE_COLOR: "0", ...variables };
    this.child = spawn(program, args, { env, cwd });
    children.add(this.child);
    this.child.stdout?.on("data", (part) => (this.output += String(part)));
    this.child.stderr?.on("data", (part) => (this.log += String(part)));
    this.closed = once(this.child, "close");
  }

  async prints(text: string): Promise<void> {
    await until(() => this.output.includes(text) || this.child.stdout?.closed);
    assert(this.output.includes(text), this.output + this.log);
  }

  async succeeds(): Promise<string> {
    assert.equal((await this.closed)[0], 0, this.output + this.log);
    return this.output;
  }

  stop(): Promise<string> {
    this.child.kill("SIGTERM");
    return this.succeeds();
  }

  async kill(): Promise<void> {
    this.child.kill("SIGKILL");
    await this.closed;
  }
}

export function node(args: string[], variables?: object, cwd?: string): Process {
  return new Process(process.execPath, args, variables, cwd);
}

export interface Server {
  endpoint: string;
  broker: string;
  process: Process;
}

export async function standalone(sidecar: object = {}, data = newFolder()): Promise<Server> {
  const process = new Process(WAYBILL, [
    ...["standalone", "--output", "json", "--no-console", "--flush", "async", "--data-dir", data],
    ...["--broker-config", configFile(SMALL_STORE), "--sidecar-config", configFile(sidecar)],
    ...["--listen", "--broker-listen", "--admin-listen"].flatMap((it) => [it, "127.0.0.1:0"]),
  ]);
  await process.prints("\n");
  return { ...(JSON.parse(process.output) as Server), process };
}
