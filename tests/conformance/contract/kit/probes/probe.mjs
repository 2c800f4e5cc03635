// The probe of the TypeScript library. ../README.md says what it does.
import { existsSync, readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import * as waybill from "../../../../../clients/typescript/dist/index.js";
import { z } from "../../../../../clients/typescript/node_modules/zod/index.js";

const HOUR_MS = 3_600_000;
const Arguments = z.strictObject({
  steps: z.array(z.string()),
  value: z.unknown().optional(),
  at: z.coerce.date().nullish(),
});

// JSON.parse would round a long integer, and JSON.stringify refuses a BigInt.
const readBig = (_, part) => (typeof part?.big === "string" ? BigInt(part.big) : part);
const parse = (line) => JSON.parse(line.replace(/\d{19,}/g, '{"big":"$&"}'), readBig);
const writeBig = (_, part) => (typeof part === "bigint" ? { big: String(part) } : part);
const say = (fields) => console.log(JSON.stringify(fields, writeBig).replace(/{"big":"(\d+)"}/g, "$1"));

async function wait({ id, signal }) {
  while (!existsSync("open")) {
    if (signal.aborted) say({ event: "stopped", id, reason: signal.reason.reason });
    signal.throwIfAborted();
    await sleep(50);
  }
}

function callsInFile(script) {
  const lines = readFileSync("calls", "utf8").split("\n").filter(Boolean);
  return lines.map((value) => script.call({ steps: [], value }));
}

async function gatherOnce(script, job) {
  const children = await job.gather("parts", () => {
    say({ event: "make", id: job.id });
    return callsInFile(script);
  });
  return children.map(({ args, result }) => [args.value, result]);
}

async function sideBySide(script, job, [left, right]) {
  const join = (name, part) => job.gather(name, [script.call(part)]);
  return (await Promise.all([join("left", left), join("right", right)])).flat();
}

async function careless(script, job, ending) {
  const first = script.call({ steps: [], value: "true" });
  const [value] = await job.gather("first", [first]).catch(() => ["false"]);
  await job.gather("second", [script.call({ steps: [], value })]).catch(() => {});
  await script.send({ steps: [], value }).catch(() => {});
  await job.save({ saved: value }).catch(() => {});
  if (value === "false" && ending === "fail") throw new waybill.Fail("a failure");
  return value;
}

function define(queue) {
  const script = queue.job("script", Arguments, async ({ steps, value = null, at }, job) => {
    const { id, attempt, isLastAttempt: lastAttempt, tenant, metadata, tick } = job;
    say({ event: "begin", id, attempt, lastAttempt, tenant, metadata, tickMs: tick?.getTime() });
    if (job.checkpoint) return job.checkpoint.saved;
    for (const step of steps) {
      if (step === "save") await job.save({ saved: value });
      if (step === "progress") job.progress(0.5, "half");
      if (step === "write") job.write(value);
      if (step === "wait") await wait(job);
      if (step === "error") throw new Error("an error");
      if (step === "crash") throw "a crash";
      if (step === "fail") throw new waybill.Fail("a failure");
      if (step === "retry-after") throw new waybill.RetryAfter(HOUR_MS);
      if (step === "snooze") throw new waybill.Snooze(HOUR_MS);
      if (step === "huge") return "x".repeat(5_000_000);
      if (step === "time") return at.getTime();
      if (step === "send") return (await script.send({ steps: [], value })).id;
      if (step === "gather") return job.gather("parts", value.map((part) => script.call(part)));
      if (step === "gather-file") return job.gather("parts", callsInFile(script));
      if (step === "gather-once") return gatherOnce(script, job);
      if (step === "side-by-side") return sideBySide(script, job, value);
      if (step === "careless") return careless(script, job, value);
    }
    return value;
  });
  return script;
}

async function answer(script, { do: action, id, steps, value, atMs, options }) {
  if (action === "send") {
    const at = atMs && new Date(atMs).toISOString();
    return { id: (await script.send({ steps, value, at }, options)).id };
  }
  const run = script.get(id);
  if (action === "result") return { value: await run.result() };
  if (action === "output") {
    const parts = [];
    for await (const part of run.output()) parts.push([part.attempt, part.first, part.gap, part.text]);
    return { parts };
  }
  if (action === "cancel") return { cancelled: await run.cancel() };
  const { state, attempts } = await run.status();
  return { state, attempts };
}

function explain(error) {
  if (error instanceof waybill.Rejected) return { error: "rejected", code: error.code };
  if (error instanceof waybill.JobFailed) return { error: "failed", state: error.status.state };
  if (error instanceof waybill.JobNotFound) return { error: "not-found" };
  if (error instanceof waybill.Unavailable) return { error: "unavailable" };
  return { error: "other", message: String(error) };
}

const [mode, ...words] = process.argv.slice(2);
if (mode === "call") {
  const script = define(new waybill.Queue(words[0]));
  for await (const line of createInterface({ input: process.stdin })) {
    say(await answer(script, parse(line)).catch(explain));
  }
} else {
  const limit = process.env.PROBE_LIMIT;
  const settings = limit ? { concurrencyLimit: Number(limit) } : {};
  const queues = words.slice(1).map((name) => new waybill.Queue(name, settings));
  const [script] = queues.map(define);
  const cron = process.env.PROBE_CRON;
  if (cron) queues[0].schedule(cron, script.call({ steps: [], value: "tick" }));
  await waybill.work(queues, { concurrency: Number(words[0]) });
}
