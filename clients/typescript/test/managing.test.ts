// Hooks, metadata, the calls that manage jobs, and the helps for tests.
import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Fail, Job, JobNotFound, Snooze, type Status } from "waybill-queue";
import { z } from "zod";
import { range, standalone } from "./processes.js";
import { failureOf, reaches, Scene } from "./scene.js";

const server = await standalone();

async function all(statuses: AsyncIterable<Status>): Promise<Status[]> {
  const list = [];
  for await (const status of statuses) list.push(status);
  return list;
}

describe("hooks", { concurrency: 4 }, () => {
  it("nest in their order around a job, and see its outcome", async (t) => {
    const { queue } = await Scene.open(t, server);
    const events: unknown[] = [];
    for (const name of ["outer", "inner"]) {
      // These hooks neither return the result nor throw the error again.
      queue.aroundJob(async (job, next) => {
        events.push(`${name} ${job.function}`);
        events.push(await next().catch(String));
      });
    }
    const half = queue.job("half", z.object({ n: z.number() }), ({ n }) => 1 / n);
    const good = await half.send({ n: 2 });
    await queue.drain();
    assert.equal(await good.result(), 0.5);
    assert.deepEqual(events, ["outer half", "inner half", 0.5, 0.5]);
    for (const [n, problem] of [
      [0, /result cannot be stored/],
      ["1", /invalid arguments/],
    ] as const) {
      const bad = await half.send({ n: n as number });
      await queue.drain();
      assert.match((await failureOf(bad)).error ?? "", problem);
      assert.match(String(events.at(-1)), problem);
    }
  });

  it("can replace an error, and must call next", async (t) => {
    const { queue } = await Scene.open(t, server);
    queue.aroundJob((job, next) => {
      if (job.metadata.skips) return;
      return next().catch((cause: unknown) => Promise.reject(new Fail("final", { cause })));
    });
    const broken = queue.job("broken", () => Promise.reject(new RangeError("broken")));
    const run = await broken.send();
    await queue.drain();
    assert.match((await failureOf(run)).error ?? "", /^final\nCaused by RangeError: broken/);
    await broken.send(undefined, { metadata: { skips: "yes" } });
    await assert.rejects(queue.drain({ throwErrors: true }), /await next/);
  });

  it("commit before a checkpoint and a join, and never with an unstorable result", async (t) => {
    const { queue } = await Scene.open(t, server, { retries: 0 });
    const rows = new Set<string>();
    let pending: string[] = [];
    const commit = async () => {
      await Promise.resolve();
      if (pending.includes("invalid")) throw new Error("cannot commit");
      for (const row of pending) rows.add(row);
    };
    queue.aroundJob((job, next) => {
      pending = [];
      job.beforeSave(commit);
      return next().then(commit);
    });
    const load = queue.job("load", async (_, job) => {
      if (job.checkpoint) return job.checkpoint;
      for (const row of ["first", "invalid"]) {
        pending.push(row);
        await job.save(row);
      }
      return "unreached";
    });
    const read = queue.job("read", () => rows.has("page"));
    const split = queue.job("split", (_, job) => {
      pending.push("page");
      return job.gather("pages", [read.call()]);
    });
    await queue.job("huge", () => pending.push("huge") && "x".repeat(4 << 20)).send();
    const [loading, parent] = [await load.send(), await split.send()];
    await queue.drain();
    assert.deepEqual([[...rows].sort(), await parent.result()], [["first", "page"], [true]]);
    await loading.redrive();
    await queue.drain();
    assert.equal(await loading.result(), "first");
  });

  it("add metadata to a send, which the job reads", async (t) => {
    const scene = await Scene.open(t, server);
    const { queue } = scene;
    const seen: unknown[] = [];
    queue.aroundSend(async (send, next) => {
      if (send.metadata.user === "nobody") throw new Error("who is it?");
      send.metadata.via = send.function;
      seen.push(await next());
    });
    const read = queue.job("read", (_, job) => job.metadata);
    const metadata = { "User-Id": "Zoë 7", unset: undefined };
    const run = await read.send(undefined, { metadata });
    await assert.rejects(read.send(undefined, { metadata: { user: "nobody" } }), /who is it/);
    await assert.rejects(read.send(undefined, { metadata: { n: 1 as never } }), /be a string/);
    assert.equal(await queue.drain(), 1);
    assert.deepEqual(await run.result(), { "User-Id": "Zoë 7", via: "read" });
    assert.deepEqual([seen, Object.keys(metadata)], [[run], ["User-Id", "unset"]]);
    assert.match(scene.requests("/batch")[0]?.body ?? "", /"waybill-meta-User-Id":"Zoë 7"/);
  });

  it("do not keep a call from its metadata, in a join or a schedule", async (t) => {
    const scene = await Scene.open(t, server);
    const seen: unknown[] = [];
    const read = scene.queue.job("read", (_, job) => void seen.push(job.metadata));
    const call = read.call(undefined, { metadata: { from: "call" } });
    scene.queue.schedule("* * * * *", call);
    await scene.sendTick("read", Math.floor(Date.now() / 60_000) * 60_000);
    await scene.queue.job("parent", (_, job) => job.gather("all", [call])).send();
    await scene.queue.drain();
    await new Job().gather("all", [call]);
    assert.deepEqual(seen.slice(0, 3), Array(3).fill({ from: "call" }));
  });

  it("surround the sends of a join's children too", async (t) => {
    const { queue } = await Scene.open(t, server);
    queue.aroundSend((send, next) => (send.metadata.via = send.function) && next());
    const read = queue.job("read", (_, job) => job.metadata);
    const call = read.call(undefined, { metadata: { from: "call" } });
    const run = await queue.job("parent", (_, job) => job.gather("all", [call])).send();
    await queue.drain();
    assert.deepEqual(await run.result(), [{ from: "call", via: "read" }]);
  });

  it("start once, before the first job, and again after a failure", async (t) => {
    const scene = await Scene.open(t, server);
    const starts: string[] = [];
    scene.queue.onStart(() => starts.push("first"));
    scene.queue.onStart(async () => {
      await Promise.resolve();
      if (starts.push("second") === 2) throw new Error("no model");
    });
    const count = scene.queue.job("count", () => starts.length);
    const run = await count.send();
    await assert.rejects(scene.queue.work({ signal: t.signal }), /no model/);
    scene.work();
    assert.equal(await run.result(), 3);
    await scene.queue.drain();
    assert.deepEqual(starts, ["first", "second", "second"]);
  });
});

describe("code", { concurrency: 4 }, () => {
  it("counts, lists and redrives jobs, over several pages", async (t) => {
    const { queue } = await Scene.open(t, server);
    assert.equal((await queue.counts()).waiting, 0);
    assert.deepEqual([await all(queue.jobs({ state: "failed" })), await queue.redrive()], [[], 0]);

    const refuse = ({ n }: { n: number }) => Promise.reject(new Fail(`no & ${n}+`));
    const charge = queue.job("charge", refuse);
    await queue.job("refund", refuse).send({ n: 0 });
    const first = await charge.send({ n: 1 }, { tenant: "acme" });
    await charge.send({ n: 2 });
    await queue.drain();
    await Promise.all(range(210).map((n) => charge.send({ n })));
    const { waiting, failed } = await queue.counts();
    assert.deepEqual([waiting, failed], [210, 3]);
    const ids = (await all(queue.jobs({ state: "waiting" }))).map(({ id }) => id);
    assert.deepEqual([ids.length, new Set(ids).size], [210, 210]);

    const list = async (selection: object) => {
      const statuses = await all(queue.jobs({ state: "failed", arguments: true, ...selection }));
      return statuses.map((status) => JSON.stringify(status.arguments)).sort();
    };
    assert.deepEqual(await list({ function: charge }), ['{"n":1}', '{"n":2}']);
    assert.deepEqual(await list({ function: "refund" }), ['{"n":0}']);
    assert.deepEqual(await list({ tenant: "acme" }), ['{"n":1}']);
    assert.deepEqual(await list({ error: "no & 2+" }), ['{"n":2}']);

    for (const unset of [undefined, null, "", []] as never[]) {
      for (const selection of [{ tenant: unset }, { function: unset }]) {
        await assert.rejects(queue.redrive(selection), /leave it out/);
        await assert.rejects(queue.jobs({ state: "failed", ...selection }).next(), /leave it out/);
      }
      await assert.rejects(queue.redrive(unset), /must be an object/);
      await assert.rejects(queue.pause(unset), /must be an object/);
    }
    assert.deepEqual([await first.redrive(), await first.redrive()], [true, false]);
    assert.deepEqual([await queue.redrive({ function: charge }), await queue.redrive()], [1, 1]);
    assert.equal((await queue.counts()).waiting, 213);
  });

  it("holds one tenant, and selects jobs by cause and time", async (t) => {
    const { queue } = await Scene.open(t, server);
    const charge = queue.job<{ error: string }>("charge", ({ error }) => {
      throw new Fail(error);
    });
    const held = await charge.send({ error: "no card 1" }, { tenant: "acme" });
    await charge.send({ error: "no bank" });
    await assert.rejects(queue.pause({ tenant: undefined }), /tenant is undefined/);
    await queue.pause({ tenant: "acme" });
    assert.equal(await queue.drain(), 1);
    await queue.resume({ tenant: "acme" });
    assert.equal(await queue.drain(), 1);

    const hourAgo = new Date(Date.now() - 3_600_000);
    const cause = "no card #";
    const [found, ...others] = await all(queue.jobs({ state: "failed", cause, since: hourAgo }));
    assert.deepEqual([found?.id, others], [held.id, []]);
    assert.deepEqual(await all(queue.jobs({ state: "failed", until: hourAgo })), []);
    assert.equal(await queue.redrive({ since: new Date(Date.now() + 3_600_000) }), 0);
    assert.equal(await queue.redrive({ cause, since: hourAgo }), 1);
  });

  it("is told when a broker's jobs are missing", async (t) => {
    const scene = await Scene.open(t, server);
    await scene.queue.job("one").send();
    // One server has no second broker, so the proxy adds the field.
    scene.loses = ({ response }) => {
      const write = response.write.bind(response);
      const field = '{"unavailable":[{"broker":"b","message":"down"}],';
      response.write = (part: Buffer) => write(String(part).replace(/^{/, field));
      return false;
    };
    const statuses = scene.queue.jobs({ state: "waiting" });
    assert.equal((await statuses.next()).value?.function, "one");
    await assert.rejects(statuses.next(), { name: "Unavailable", message: /broker b/ });
    await assert.rejects(scene.queue.redrive(), /only 0 jobs were changed/);
  });

  it("ends a delay, a backoff and a snooze, and reads the job's times", async (t) => {
    const scene = await Scene.open(t, server, { retries: 1, retryDelayMs: 600_000 });
    const errors = [new Error("flaky"), new Snooze(600_000)];
    const lasts: boolean[] = [];
    const step = scene.queue.job<{ n: number }>("step", (_, job) => {
      const error = errors[lasts.push(job.isLastAttempt) - 1];
      if (error) throw error;
    });
    const before = new Date();
    const run = await step.send({ n: 1 }, { delayMs: 600_000 });
    scene.work();
    for (const state of ["scheduled", "retrying", "snoozed"] as const) {
      await reaches(run, state);
      assert.equal(await run.retry(), true);
    }
    await run.result();
    assert.deepEqual([lasts, await run.retry()], [[false, true, true], false]);
    const status = await run.status({ arguments: true });
    assert.deepEqual([status.function, status.arguments], ["step", { n: 1 }]);
    const times = [before, status.sentAt, status.startedAt, status.endedAt, new Date()].map(Number);
    assert(
      times.every((time, index) => time >= (times[index - 1] ?? 0)),
      times.join(),
    );
    const unknown = step.get("unknown");
    await assert.rejects(unknown.retry(), JobNotFound);
    await assert.rejects(unknown.redrive(), JobNotFound);
    await assert.rejects(unknown.status({ arguments: true }), JobNotFound);
  });
});

describe("a drain", { concurrency: 4 }, () => {
  it("throws the very error of a job, but no snooze", async (t) => {
    const { queue } = await Scene.open(t, server);
    await queue.job("later", () => Promise.reject(new Snooze(600_000))).send();
    assert.equal(await queue.drain({ throwErrors: true }), 1);
    const error = new RangeError("broken");
    const run = await queue.job("broken", () => Promise.reject(error)).send();
    await assert.rejects(queue.drain({ throwErrors: true }), (thrown) => thrown === error);
    assert.equal((await run.status()).state, "retrying");
  });

  it("skips delays and backoffs, but only of its own functions", async (t) => {
    const scene = await Scene.open(t, server, { retryDelayMs: 600_000 });
    const flaky = scene.queue.job("flaky", (_, job) => {
      if (job.attempt < 3) throw new Error("not yet");
      return job.attempt;
    });
    const later = { delayMs: 600_000 };
    const runs = [await flaky.send(undefined, later), await flaky.send(undefined, later)];
    const foreign = await scene.queue.job("foreign").send(undefined, later);
    assert.equal(await scene.queue.drain({ skipDelays: true }), 2);
    assert.deepEqual(await Promise.all(runs.map((run) => run.result())), [3, 3]);
    assert.equal((await foreign.status()).state, "scheduled");
  });

  it("gives up on a job that snoozes for ever", async (t) => {
    const { queue } = await Scene.open(t, server);
    await queue.job("never", () => Promise.reject(new Snooze(600_000))).send();
    await assert.rejects(queue.drain({ skipDelays: true }), /still wait after 100/);
  });
});
