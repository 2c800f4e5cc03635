// One worker for many queues, its limits, and jobs that hang in its own process.
import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Client, Queue, work } from "waybill-queue";
import { range, standalone, until } from "./processes.js";
import { failureOf, reaches, Scene } from "./scene.js";

const server = await standalone();
const BLOCK = "Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 200_000)";

describe("a job that hangs", { concurrency: true }, () => {
  it("ends a worker that has no other slot, but not one that has", async (t) => {
    const scene = await Scene.open(t, server, { jobTimeoutMs: 1000, retries: 0 });
    const hang = scene.queue.job("hang", () => new Promise(() => undefined));
    const others = scene.otherQueue("sound");
    const sound = others.job("sound", () => "done");
    const options = { concurrency: 2, stopTimeoutMs: 0, signal: t.signal };
    const ended = work([scene.queue, others], options).catch(String);
    const first = await hang.send();
    await until(() => scene.warnings.join().includes("1 of 2 slots stuck"));
    assert.equal(await (await sound.send()).result(), "done");
    await until(() => scene.requests("/nack").some(({ body }) => body.includes('"stuck":true')));
    await until(() => scene.requests("/sessions").some(({ body }) => body.includes('"stuck":1')));
    await hang.send();
    assert.match((await ended) ?? "", new RegExp(`only stuck jobs \\(${first.id}, `));
  });

  it("does not end its worker by ignoring a cancel within its timeout", async (t) => {
    const scene = await Scene.open(t, server);
    const slow = scene.queue.job("slow", () => until(() => /ignores/.test(scene.warnings.join())));
    scene.work();
    const run = await slow.send();
    await until(() => scene.requests("/receive").some(({ response }) => response.writableEnded));
    await reaches(run, "running");
    await run.cancel();
    await reaches(await scene.queue.job("next", () => 1).send(), "succeeded");
    assert.doesNotMatch(scene.warnings.join(), /stuck/);
  });

  it("lets a slow job succeed within a further job timeout", async (t) => {
    const scene = await Scene.open(t, server, { jobTimeoutMs: 1000, retries: 0 });
    const slow = scene.queue.job("slow", () => until(() => /ignores/.test(scene.warnings.join())));
    scene.work();
    const run = await slow.send();
    await until(async () => (await run.status()).state === "succeeded");
    assert.doesNotMatch(scene.warnings.join(), /stuck/);
  });

  it("ends the process whose event loop it blocks, and spares its neighbour", async (t) => {
    const scene = await Scene.open(t, server, { jobTimeoutMs: 2000, retries: 0 });
    // The first call fixes the settings.
    await scene.queue.drain();
    const others = scene.otherQueue("long");
    const worker = scene.spawn(`
      const others = new Queue("${others.name}");
      others.job("wait", () => new Promise(() => console.log("begun")));
      queue.job("spin", () => { for (;;) ${BLOCK}; });
      await Promise.all([queue.work({ stopTimeoutMs: 0 }), others.work()]);`);
    const neighbour = await others.job("wait", (_, job) => job.attempt).send();
    await worker.prints("begun");
    const run = await scene.queue.job("spin").send();
    assert.deepEqual(await worker.closed, [1, null]);
    assert.match(worker.log, new RegExp(`job ${run.id} is stuck: it blocks the event loop`));
    assert.match(scene.requests("/nack")[0]?.body ?? "", /"stuck":true/);
    await until(() => others.drain());
    assert.equal(await neighbour.result(), 1);
  });

  it("ends the process that it blocks in native code", async (t) => {
    const scene = await Scene.open(t, server, { jobTimeoutMs: 2000, retries: 0 });
    await scene.queue.job("read").send();
    // Opening a named pipe waits for a writer.
    const folder = scene.application(`
      import { execSync } from "node:child_process";
      import { readFileSync } from "node:fs";
      execSync("mkfifo pipe");
      queue.job("read", () => readFileSync("pipe"));
      await queue.work({ stopTimeoutMs: 0 });`);
    const worker = scene.start(folder, ["app.mjs"]);
    assert.deepEqual(await worker.closed, [null, "SIGKILL"]);
    assert.match(worker.log, /is stuck/);
  });

  it("has only a further timeout of its own, however long its queue's is", async (t) => {
    const scene = await Scene.open(t, server, { retries: 0 });
    await scene.queue.job("spin").send(undefined, { jobTimeoutMs: 2000 });
    const worker = scene.spawn(`
      queue.job("spin", () => { for (;;) ${BLOCK}; });
      await queue.work();`);
    assert.deepEqual(await worker.closed, [1, null]);
    assert.match(worker.log, /is stuck/);
  });

  it("is not mistaken for the sound job that blocks it", async (t) => {
    const scene = await Scene.open(t, server, { jobTimeoutMs: 2000, retries: 0 });
    const others = scene.otherQueue("long");
    const long = await others.job<void, string>("block").send();
    const victim = await scene.queue.job("wait").send();
    scene.spawn(`
      const others = new Queue("${others.name}");
      let begin;
      const begun = new Promise((resolve) => (begin = resolve));
      queue.job("wait", () => new Promise(() => begin()));
      others.job("block", async () => {
        await begun;
        return ${BLOCK.replace("200_000", "18_000")};
      });
      await Promise.all([queue.work({ concurrency: 2, stopTimeoutMs: 0 }), others.work()]);`);
    await failureOf(victim);
    await reaches(long, "succeeded");
  });

  it("reports its newest progress once, although it blocks the event loop", async (t) => {
    const scene = await Scene.open(t, server);
    const run = await scene.queue.job("block").send();
    scene.spawn(
      `
      queue.job("block", (_, job) => {
        for (let n = 0; n < 100_000; n++) job.progress(n / 1e6, "first");
        job.progress(0.5, "zweite Hälfte");
        ${BLOCK};
      });
      await queue.work();`,
      { WAYBILL_HEARTBEAT_TIMEOUT_MS: "6000" },
    );
    await until(async () => (await run.status()).progressText === "zweite Hälfte");
    assert.equal((await run.status()).progress, 0.5);
    const reports = scene.requests("/extend").length;
    const streams = scene.requests("/sessions").length;
    await until(() => scene.requests("/sessions").length > streams + 1);
    // Under load, a report may be repeated because its response was late.
    assert(scene.requests("/extend").length <= reports + 2);
  });
});

describe("a worker of several queues", { concurrency: 4 }, () => {
  for (const concurrency of [1, 3, 8]) {
    it(`shares ${concurrency} slots, starves no queue and releases no job`, async (t) => {
      const scene = await Scene.open(t, server);
      const queues = range(4).map((index) => scene.otherQueue(index));
      const order: number[] = [];
      let running = 0;
      let peak = 0;
      const functions = queues.map((queue, index) =>
        queue.job("note", async () => {
          order.push(index);
          peak = Math.max(peak, ++running);
          await until(() => peak >= concurrency);
          running--;
        }),
      );
      const send = (index: number, count: number) =>
        Promise.all(range(count).map(() => functions[index]?.send() ?? assert.fail()));
      const runs = [...(await send(0, 100)), ...(await send(2, 2))];
      scene.work({ concurrency }, queues);
      await Promise.all(runs.map((run) => run.result()));
      assert(order.lastIndexOf(2) < 70, order.join());
      for (const index of [3, 1]) await (await functions[index]?.send())?.result();
      assert.deepEqual([peak, order.length, scene.requests("/nack").length], [concurrency, 104, 0]);
    });
  }

  it("shares its slots between two namespaces", async (t) => {
    const scene = await Scene.open(t, server);
    const client = new Client({ endpoint: scene.endpoint, logger: scene.logger, namespace: "far" });
    const queues = [scene.queue, scene.otherQueue(1), new Queue(scene.name, { client })];
    const functions = queues.map((queue, index) => queue.job("index", () => index));
    scene.work({}, queues);
    const runs = await Promise.all(functions.map((each) => each.send()));
    assert.deepEqual(await Promise.all(runs.map((run) => run.result())), [0, 1, 2]);
    assert.equal(scene.requests("/nack").length, 0);
  });

  it("has one name, one thread and one clean stop", async (t) => {
    const scene = await Scene.open(t, server);
    const last = scene.otherQueue(11).job<void, boolean>("finish");
    const script = (start: string) => `
      const { work } = await import("waybill-queue");
      const queues = Array.from({ length: 12 }, (_, n) => new Queue(queue.name + "-" + n));
      queues[11].job("finish", () => new Promise((resolve) => {
        process.once("SIGTERM", () => setImmediate(resolve, true));
        console.log("begun");
      }));
      let threads = 0;
      process.on("worker", () => threads++);
      await ${start};
      console.log("threads", threads);`;
    for (const [start, names] of [
      ["work(queues)", 1],
      ["Promise.all(queues.map((each) => each.work()))", 12],
    ] as const) {
      const worker = scene.spawn(script(start));
      await until(() => worker.log.match(/works on/g)?.length === 12);
      const run = await last.send();
      await worker.prints("begun");
      assert.match(await worker.stop(), /threads 1\n/);
      assert.equal(await run.result(), true);
      assert.equal(new Set(worker.log.match(/worker \S+ works/g)).size, names);
      assert.doesNotMatch(worker.log, /MaxListeners/);
    }
  });

  it("receives no more than maxJobs, and returns when they have ended", async (t) => {
    const scene = await Scene.open(t, server);
    for (const queues of [[scene.queue], [scene.otherQueue(1), scene.otherQueue(2)]]) {
      const functions = queues.map((queue) =>
        queue.job("check", async (_, job) => {
          await job.save(1);
        }),
      );
      await Promise.all(functions.flatMap((check) => range(5).map(() => check.send())));
      await work(queues, { concurrency: 8, maxJobs: 3, drainTimeoutMs: 0, signal: t.signal });
      const counts = await Promise.all(queues.map((queue) => queue.counts()));
      const sum = (state: "succeeded" | "waiting") =>
        counts.reduce((n, each) => n + each[state], 0);
      assert.deepEqual([sum("succeeded"), sum("waiting")], [3, 5 * queues.length - 3]);
    }
  });

  it("returns after maxIdleMs, once the server has found every queue empty", async (t) => {
    const scene = await Scene.open(t, server);
    const other = scene.otherQueue(1);
    const second = other.job("second", () => undefined);
    await scene.queue.job("first", async () => void (await second.send())).send();
    scene.refuses = ({ path }) =>
      path.endsWith("/receive") && scene.requests("/receive").length < 4;
    await work([scene.queue, other], { maxIdleMs: 0, signal: t.signal });
    assert.equal((await other.counts()).succeeded, 1);
    const began = performance.now();
    await other.work({ maxIdleMs: 300, signal: t.signal });
    assert(performance.now() - began >= 300);
    assert.doesNotMatch(scene.requests("/receive").at(-1)?.body ?? "", /"waitMs":20000/);
  });

  it("refuses what cannot work", async (t) => {
    const scene = await Scene.open(t, server);
    const { queue } = scene;
    const far = new Queue("far", { client: new Client({ endpoint: server.endpoint }) });
    await assert.rejects(work([]), /a list of queues/);
    await assert.rejects(work(queue as never), /a list of queues/);
    await assert.rejects(work([queue, scene.sameQueue()]), /two queues are named/);
    await assert.rejects(work([queue, far]), /at one server/);
    await assert.rejects(queue.work({ maxJobs: 0 }), /maxJobs must be/);
    await assert.rejects(queue.work({ maxIdleMs: NaN }), /maxIdleMs must be/);
    await assert.rejects(queue.work({ maxJobsPerProcess: 1 }), /give processes too/);
    await assert.rejects(queue.work({ processes: 2, concurrency: 3 }), /one job at a time/);
    assert.equal(scene.requests("").length, 0);
  });
});
