// The settings of a queue, a function and a job.
import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Snooze } from "waybill-queue";
import { standalone } from "./processes.js";
import { Scene } from "./scene.js";

const DAY_MS = 86_400_000;

const server = await standalone();

function fail(): never {
  throw new Error("broken");
}

describe("settings", { concurrency: 4 }, () => {
  it("of a job go before its function's, and those before its queue's", async (t) => {
    const { queue } = await Scene.open(t, server, { retries: 1 });
    const seen: Record<string, boolean[]> = {};
    queue.aroundJob((job, next) => (seen[job.id] ??= []).push(job.isLastAttempt) && next());
    const plain = queue.job("plain", fail);
    const stubborn = queue.job({ name: "stubborn", retries: 2 }, fail);
    await plain.send(undefined, { id: "queue" });
    await stubborn.send(undefined, { id: "function" });
    await stubborn.send(undefined, { id: "job", retries: 0 });
    await queue.drain({ skipDelays: true });
    assert.deepEqual(seen, { queue: [false, true], function: [false, false, true], job: [true] });
    await assert.rejects(plain.send(undefined, { jobTimeoutMs: DAY_MS }), /exceeds that of/);
    await assert.rejects(plain.send(undefined, { retries: Infinity }), RangeError);
    assert.throws(() => queue.job({ name: "typo", retrys: 1 } as never, fail), /no option retrys/);
  });

  it("that code has stated change only by an update", async (t) => {
    const scene = await Scene.open(t, server);
    const failing = scene.queue.job("failing", fail);
    async function attempts(): Promise<number> {
      const run = await failing.send();
      await scene.queue.drain({ skipDelays: true });
      return (await run.status()).attempts;
    }
    assert.equal(await attempts(), 6);
    await scene.sameQueue({ retries: 0 }).drain();
    await scene.sameQueue({ retries: 1 }).drain();
    assert.equal(await attempts(), 1);
    await scene.sameQueue({ retries: 1 }).update();
    assert.equal(await attempts(), 2);
    await scene.queue.update({ retries: null });
    assert.equal(await attempts(), 6);
    await assert.rejects(scene.queue.update({ rateLimit: NaN }), RangeError);
  });

  it("include a pause, and end with the queue's deletion", async (t) => {
    const scene = await Scene.open(t, server);
    const { queue } = scene;
    const noop = queue.job("noop", () => undefined);
    await assert.rejects(queue.pause(), { code: "QUEUE_NOT_FOUND" });
    const run = await noop.send();
    await queue.pause();
    assert.deepEqual([await queue.drain(), (await run.status()).state], [0, "waiting"]);
    await queue.resume();
    assert.equal(await queue.drain(), 1);

    await noop.send();
    await queue.pause();
    let losses = 1;
    scene.loses = () => losses-- > 0;
    await queue.delete();
    await assert.rejects(queue.resume(), { code: "QUEUE_NOT_FOUND" });
    // The new queue has neither the old one's job nor its pause.
    await noop.send();
    assert.equal(await queue.drain(), 1);
  });

  it("let a job snooze for a year", async (t) => {
    const { queue } = await Scene.open(t, server);
    const patient = queue.job("patient", () => {
      throw new Snooze(365 * DAY_MS);
    });
    const run = await patient.send();
    await queue.drain();
    assert.equal((await run.status()).state, "snoozed");
  });
});
