import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import type { Socket } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { globals, TEST_SERVER } from "./test-endpoint.js";

const START_MS = 60_000;
const LOG_CHARACTERS = 4000;
/** Segments that are small but take the largest job, on a disk that may be nearly full. */
const BROKER_CONFIG = "mappedFileSizeCommitLog: 16777216\ndiskMaxUsedSpaceRatio: 100\n";
/** Runs the server until standard input closes, as it does when this process is killed. */
const SUPERVISOR = '"$@" & exec >&- 2>&-; read -r _; kill -KILL $!; wait; rm -rf "$0"';

/** A real server with an empty store. */
export interface TestServer {
  /** `HOST:PORT` on loopback. */
  readonly endpoint: string;
  /** Ends the server, removes its data, and lets clients use their own endpoints again. */
  stop(this: void): Promise<void>;
  [Symbol.asyncDispose](): Promise<void>;
}

let isRunning = false;

/** Starts a server, and points every client of this process at it. */
export async function startServer(): Promise<TestServer> {
  if (isRunning) throw new Error("this process has a test server already; stop that one first");
  isRunning = true;
  const { endpoint, end } = await launch().catch((error: unknown) => {
    isRunning = false;
    throw error;
  });
  const previous = process.env.WAYBILL_ENDPOINT;
  const marker = (globals[TEST_SERVER] = { endpoint });
  process.env.WAYBILL_ENDPOINT = endpoint;
  const stop = () => {
    if (globals[TEST_SERVER] === marker) {
      isRunning = false;
      globals[TEST_SERVER] = undefined;
      if (previous === undefined) delete process.env.WAYBILL_ENDPOINT;
      else process.env.WAYBILL_ENDPOINT = previous;
    }
    return end();
  };
  return { endpoint, stop, [Symbol.asyncDispose]: stop };
}

async function launch(): Promise<{ endpoint: string; end: () => Promise<void> }> {
  const folder = mkdtempSync(join(tmpdir(), "waybill-"));
  const config = join(folder, "broker.yaml");
  writeFileSync(config, BROKER_CONFIG);
  const command = [
    ...[findProgram(), "standalone", "--output", "json", "--no-console", "--flush", "async"],
    ...["--data-dir", join(folder, "data"), "--broker-config", config],
    ...["--listen", "--broker-listen", "--admin-listen"].flatMap((it) => [it, "127.0.0.1:0"]),
  ];
  // Detached, the supervisor outlives a Ctrl-C. The server gets none of the user's variables.
  const options = { detached: true, env: { PATH: process.env.PATH } };
  const child = spawn("/bin/sh", ["-c", SUPERVISOR, folder, ...command], options);
  await once(child, "spawn");
  const closed = once(child, "close");
  const handles = [child, child.stdout as Socket, child.stderr as Socket];
  const end = async () => {
    for (const handle of handles) handle.ref();
    child.stdin.destroy();
    await closed;
  };
  let log = "";
  child.stderr.on("data", (part) => (log = (log + String(part)).slice(-LOG_CHARACTERS)));
  const signal = AbortSignal.timeout(START_MS);
  for await (const banner of createInterface({ input: child.stdout, signal })) {
    for (const handle of handles) handle.unref();
    return { endpoint: (JSON.parse(banner) as { endpoint: string }).endpoint, end };
  }
  await end();
  const advice = "install the package waybill-server, or set WAYBILL_SERVER_BINARY";
  throw new Error(`the test server has not started; ${advice}\n${log}`);
}

function findProgram(): string {
  if (process.env.WAYBILL_SERVER_BINARY) return process.env.WAYBILL_SERVER_BINARY;
  try {
    return (createRequire(resolve("package.json"))("waybill-server") as { path: string }).path;
  } catch {
    // The package is missing, or has no program for this platform.
    return "waybill";
  }
}
