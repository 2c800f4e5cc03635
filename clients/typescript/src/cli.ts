#!/usr/bin/env node
// The command `waybill-queue`. It runs the application's queues with the application's library.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { pathToFileURL } from "node:url";
import { WORK } from "./brand.js";
import { type Command, type CommandTarget, readCommand, USAGE } from "./command-line.js";
import { isUnderNohup, listenToHangup, outlastTerminal } from "./hangup.js";
import { tieToThisProcess } from "./worker/lifeline.js";
import type { WorkOptions } from "./worker/options.js";
import { listenToSignals } from "./worker/signals.js";

/** The time for the application's logs and error reports to leave, despite its open pools. */
const EXIT_MS = 1000;

interface BrandedQueue {
  [WORK]: (queues: BrandedQueue[], options: WorkOptions, hangup: AbortSignal) => Promise<void>;
}

function refuse(problem: string): never {
  console.error(`waybill-queue: ${problem}; see --help`);
  process.exit(2);
}

function isQueue(value: unknown): value is BrandedQueue {
  return typeof value === "object" && value !== null && WORK in value;
}

async function load({ path, name }: CommandTarget): Promise<BrandedQueue[]> {
  if (!existsSync(path)) refuse(`there is no file ${path}`);
  const module = (await import(pathToFileURL(resolve(path)).href)) as Record<string, unknown>;
  // Node finds only some of the names that CommonJS exports, but `default` has them all.
  const exports = { ...(isQueue(module.default) ? {} : (module.default as object)), ...module };
  const names = Object.keys(exports).filter((key) => isQueue(exports[key]));
  if (names.length === 0) refuse(`${path} exports no queue`);
  if (name && !names.includes(name)) {
    refuse(`${path} exports no queue ${name}, only ${names.join(", ")}`);
  }
  return (name ? [name] : names).map((key) => exports[key] as BrandedQueue);
}

async function work({ targets, options }: Command): Promise<void> {
  const hangup = listenToHangup();
  const queues = [];
  for (const target of targets) queues.push(...(await load(target)));
  await queues[0]?.[WORK]([...new Set(queues)], options, hangup);
}

/** Node knows which files the application imports, so it does the watching. */
async function reload({ options }: Command): Promise<void> {
  const args = process.argv.slice(1).filter((word) => word !== "--reload");
  // A restart would otherwise wait for the longest job.
  if (options.drainTimeoutMs === undefined) args.splice(1, 0, "--drain-timeout=0");
  const flags = [...process.execArgv, "--watch", "--watch-preserve-output"];
  const watcher = spawn(process.execPath, [...flags, ...args], {
    stdio: "inherit",
    // Node's watcher would die with the terminal.
    detached: isUnderNohup(),
  });
  if (watcher.pid !== undefined) tieToThisProcess(watcher, watcher.pid, "TERM");
  listenToHangup().addEventListener("abort", () => watcher.kill("SIGTERM"));
  listenToSignals((signal) => watcher.kill(signal as NodeJS.Signals));
  const [code] = (await once(watcher, "exit")) as [number | null];
  process.exitCode = code ?? 1;
}

outlastTerminal();
let command;
try {
  command = readCommand(process.argv.slice(2));
} catch (error) {
  refuse((error as Error).message);
}
try {
  if (!command) console.log(USAGE);
  else await (command.reloads ? reload(command) : work(command));
} catch (error) {
  // The library's own errors need no stack, unlike those of the application's modules.
  const isOwn = error instanceof Error && /^(WaybillError|Rejected|Unavailable)$/.test(error.name);
  if (!isOwn) throw error;
  console.error(`waybill-queue: ${error.message}`);
  process.exitCode = 1;
}
setTimeout(() => process.exit(), EXIT_MS).unref();
