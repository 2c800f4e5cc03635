// The job of job.py in the TypeScript library. Node has no flock, so a gate is the file NAME.held.
import { appendFileSync, existsSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Queue } from "../../../../clients/typescript/dist/index.js";
import { z } from "../../../../clients/typescript/node_modules/zod/index.js";

const { WORKER_NAME, CONCURRENCY } = process.env;
// A neighbour outlasts the poison job, so it succeeds only apart from that.
const DURATIONS_MS = { poison: 1000, neighbour: 3000, backlog: 200 };
const isHeld = (gate) => existsSync(`${gate}.held`);
const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

const hasChildren = process.argv.includes("processes");
const queue = new Queue("greetings");
const added = WORKER_NAME === "new" ? { language: z.string().default("en") } : {};

queue.job("run", z.strictObject({ name: z.string(), ...added }), async ({ name }, job) => {
  const note = (event) => {
    const seconds = Number(process.hrtime.bigint()) / 1e9;
    const fields = [event, name, WORKER_NAME, job.attempt, process.pid, seconds];
    appendFileSync("events.log", `${fields.join(" ")}\n`);
  };
  note("begin");
  if (WORKER_NAME === "sick") throw new Error("this worker fails every job");
  while (name === "blocking" && isHeld(name)) block(250);
  if (name === "hung") block(Infinity);
  if (name === "crashing") process.kill(process.pid, "SIGSEGV");
  while (isHeld(`${name}-progress`)) {
    job.progress(0, "working");
    await sleep(1000);
  }
  while (isHeld(name)) {
    await sleep(250, null, { signal: job.signal }).catch(async (error) => {
      note("told");
      while (isHeld(`${name}-cleanup`)) await sleep(250);
      throw error;
    });
  }
  await sleep(DURATIONS_MS[name.split("-")[0]] ?? 0);
  // The death of a child process would not be that of its worker.
  if (name === "poison") process.kill(hasChildren ? process.ppid : process.pid, "SIGKILL");
  note("end");
  return "done";
});

await queue.work({ [hasChildren ? "processes" : "concurrency"]: Number(CONCURRENCY) });
