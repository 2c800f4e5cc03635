// Runs a worker's jobs in child processes, so that ending one job ends no other.
import { type ChildProcess, fork } from "node:child_process";
import { fileURLToPath } from "node:url";
import { outcomeOfStop, type Source } from "../delivery.js";
import { Stopped, WaybillError } from "../errors.js";
import { OutputWriter } from "../output.js";
import type { Outcome } from "../reports.js";
import { globals, TEST_SERVER } from "../test-endpoint.js";
import type * as wire from "../wire.js";
import {
  ASSIGNMENT,
  type Assignment,
  type Crash,
  type FromChild,
  type ToChild,
} from "./child-messages.js";
import { tieToThisProcess } from "./lifeline.js";
import { CLEANUP_MS, RELEASE } from "./limits.js";
import type { ChildConfig } from "./options.js";
import { killGroup, mayHaveSubprocesses } from "./process-group.js";
import type { Attempt, Runner } from "./runner.js";

/** Code that crashes right after its start must not keep a core busy. */
const RESTART_MS = 1000;
const SLOW_START_MS = 30_000;
/** These options of Node choose what it runs, so a child must not inherit them. */
const SCRIPT_OPTIONS = /^(-e|-p|-pe|--eval|--print|--input-type)(=|$)/;

interface Child {
  process: ChildProcess;
  state: "loading" | "idle" | "busy" | "leaving";
  jobs: number;
  exited: Promise<void>;
  stopped?: Stopped;
  crash?: Crash;
  /** Adds to the output of the running attempt. */
  write?: (text: string) => void;
  /** Ends the running attempt. */
  resolve?: (outcome: Outcome | undefined) => void;
}

interface Listener {
  /** The capacity has changed. */
  onChange(): void;
  onError(error: Error): void;
  log(text: string): void;
}

export class Supervisor implements Runner {
  readonly #children = new Set<Child>();
  readonly #script: string;
  #onReady?: () => void;
  #isDraining = false;

  constructor(
    private readonly sources: readonly Source[],
    private readonly config: ChildConfig,
    private readonly listener: Listener,
  ) {
    const { module = process.argv[1] } = config;
    if (!module) throw new TypeError("children need a script; give module: import.meta.url");
    this.#script = String(module).startsWith("file:") ? fileURLToPath(module) : String(module);
  }

  get capacity(): number {
    let count = 0;
    for (const { state } of this.#children) if (state === "idle" || state === "busy") count++;
    return count;
  }

  start(): Promise<void> {
    for (let count = 0; count < this.config.count; count++) this.#spawn();
    return new Promise((resolve) => (this.#onReady = resolve));
  }

  accept(source: Source, message: wire.Received): Attempt | undefined {
    const child = [...this.#children].find(({ state }) => state === "idle");
    if (!child) return undefined;
    child.state = "busy";
    child.stopped = undefined;
    // The worker may stop an attempt whose outcome is on its way while the child has the next.
    const number = ++child.jobs;
    const isRunning = () => child.jobs === number && child.state === "busy";
    return {
      run: () => this.#run(child, source, message),
      stop: (reason) => {
        if (!isRunning()) return;
        child.stopped ??= new Stopped(reason);
        send(child, { waybill: "stop", reason });
      },
      kill: () => {
        if (isRunning()) kill(child);
      },
    };
  }

  drain(): void {
    this.#isDraining = true;
  }

  async close(): Promise<void> {
    this.drain();
    for (const child of this.#children) {
      if (child.state === "idle") dismiss(child);
      else if (child.state !== "leaving") kill(child);
    }
    await Promise.all([...this.#children].map(({ exited }) => exited));
  }

  async #run(child: Child, source: Source, message: wire.Received): Promise<Outcome | undefined> {
    const { warn } = source.queue.connection;
    let output: OutputWriter | undefined;
    child.write = (text) => {
      output ??= new OutputWriter(source.reports(message).output, message, warn);
      output.write(text);
    };
    send(child, { waybill: "job", queue: this.sources.indexOf(source), message });
    const outcome = await new Promise<Outcome | undefined>((resolve) => (child.resolve = resolve));
    output?.finish();
    return outcome;
  }

  #spawn(): void {
    if (this.#isDraining) return;
    const assignment: Assignment = {
      supervisor: process.pid,
      queues: this.sources.map(({ queue }) => queue.name),
      tellsMemory: this.config.maxMemory < Infinity,
      testServer: globals[TEST_SERVER],
    };
    let started;
    try {
      started = fork(this.#script, process.argv.slice(2), {
        env: { ...process.env, [ASSIGNMENT]: JSON.stringify(assignment) },
        execArgv: inheritedOptions(process.execArgv),
        stdio: ["ignore", "inherit", "inherit", "ipc"],
        // In a group of its own it gets no Ctrl-C, and its job's programs can be killed with it.
        detached: process.platform !== "win32",
      });
    } catch (error) {
      return this.#failStart(String(error));
    }
    const ending = new Promise<string>((resolve) => {
      started.on("error", (error) => resolve(`has failed with ${String(error)}`));
      started.on("exit", (code, signal) => resolve(describeEnd(code, signal)));
    });
    const exited = ending.then((end) => this.#onExit(child, end));
    const child: Child = { process: started, state: "loading", jobs: 0, exited };
    this.#children.add(child);
    started.on("message", (message) => this.#onMessage(child, message as FromChild));
    // The child's keeper follows this process too, but not while the child is loading or frozen.
    if (started.pid !== undefined) tieToThisProcess(started, -started.pid, "KILL");
    this.#watchStart(child);
  }

  /** A start has no limit, since a model may load for long. But one that hangs costs a slot. */
  #watchStart(child: Child): void {
    let waitedMs = 0;
    const timer = setInterval(() => {
      if (child.state !== "loading") return clearInterval(timer);
      waitedMs += SLOW_START_MS;
      this.listener.log(
        `has waited ${waitedMs / 1000} s for its process ${child.process.pid} to start, ` +
          "which takes no job until its imports and onStart hooks have ended",
      );
    }, SLOW_START_MS).unref();
    void child.exited.then(() => clearInterval(timer));
  }

  #onMessage(child: Child, message: FromChild | undefined): void {
    if (message?.waybill === "ready" && child.state === "loading") {
      child.state = "idle";
      this.#onReady?.();
      this.listener.onChange();
    } else if (message?.waybill === "failed") {
      this.#failStart(message.error);
      kill(child);
    } else if (message?.waybill === "output") {
      child.write?.(message.text);
    } else if (message?.waybill === "crash") {
      child.crash = message;
    } else if (message?.waybill === "outcome") {
      // The application has handled any uncaught error.
      child.crash = undefined;
      child.resolve?.(message.outcome);
      child.resolve = undefined;
      if (child.state !== "busy") return;
      child.state = "idle";
      const { maxJobs, maxMemory } = this.config;
      // The shell of `exec` dies with a stopped job, but the program that it has started would
      // run beside the next attempt. It ends with its child.
      const leavesPrograms = message.wasStopped && mayHaveSubprocesses(child.process.pid ?? 0);
      if (leavesPrograms || child.jobs >= maxJobs || (message.memory ?? 0) > maxMemory) {
        dismiss(child);
      }
    }
  }

  #onExit(child: Child, end: string): void {
    const { state } = child;
    kill(child);
    this.#children.delete(child);
    child.resolve?.(this.#outcomeOfExit(child, end));
    if (state === "loading") {
      this.#failStart(`it ${end} before ${this.#script} called work() with the same queues`);
    } else if (state === "idle") {
      if (!this.#isDraining) this.listener.log(`replaces an idle process, which ${end}`);
      setTimeout(() => this.#spawn(), RESTART_MS).unref();
    } else {
      // Only now is the memory free for the next model, also that of a GPU.
      this.#spawn();
    }
    this.listener.onChange();
  }

  #outcomeOfExit({ stopped, crash }: Child, end: string): Outcome | undefined {
    if (stopped) return outcomeOfStop(stopped);
    if (crash?.isLeftover) {
      this.listener.log(`releases a job whose process ${end} after an earlier job's error`);
      return ["nack", RELEASE];
    }
    const cause = crash ? ` after an uncaught ${crash.error}` : "";
    return ["nack", { error: `the job's process ${end}${cause}` }];
  }

  #failStart(problem: string): void {
    if (this.#isDraining) return;
    this.listener.onError(new WaybillError(`a child process cannot start: ${problem}`));
  }
}

function send(child: Child, order: ToChild): void {
  // If the child is gone, its exit ends the job.
  child.process.send(order, () => undefined);
}

function dismiss(child: Child): void {
  child.state = "leaving";
  send(child, { waybill: "exit" });
  const timer = setTimeout(() => kill(child), CLEANUP_MS);
  void child.exited.then(() => clearTimeout(timer));
}

function kill(child: Child): void {
  child.state = "leaving";
  if (child.process.pid !== undefined) killGroup(child.process.pid);
}

function describeEnd(code: number | null, signal: string | null): string {
  if (signal === null) return `exited with code ${code}`;
  const hint = signal === "SIGKILL" ? ", as happens when memory runs out" : "";
  return `was killed by ${signal}${hint}`;
}

/** Keeps the options that load TypeScript or instrumentation. */
function inheritedOptions(options: string[]): string[] {
  return options.filter((option, index) => {
    const previous = options[index - 1] ?? "";
    const isValue = SCRIPT_OPTIONS.test(previous) && !previous.includes("=");
    return !isValue && !SCRIPT_OPTIONS.test(option);
  });
}
