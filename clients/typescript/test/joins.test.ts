import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { describe, it } from "node:test";
import { setTimeout } from "node:timers/promises";
import { Client, Fail, type Job, JobFailed, type JobFunction, Queue } from "waybill-queue";
import { range, standalone, until } from "./processes.js";
import { failureOf, reaches, Scene } from "./scene.js";

const server = await standalone();

describe("a join", { concurrency: 4 }, () => {
  it("stops a running child after a cancel by a command", async (t) => {
    const scene = await Scene.open(t, server);
    let signal: AbortSignal | undefined;
    const child = scene.queue.job("child", (_, job) => {
      signal = job.signal;
      return new Promise<void>((end) => job.signal.addEventListener("abort", () => end()));
    });
    const run = await scene.queue.job("root", (_, job) => job.gather("a", [child.call()])).send();
    scene.work();
    await until(() => signal !== undefined);
    await scene.act("cancel", { id: run.id });
    await until(() => signal?.aborted);
    await reaches(child.get(`${run.id}/a/0`), "cancelled");
  });

  it("refuses children that have another endpoint", async (t) => {
    const { queue, name } = await Scene.open(t, server);
    const client = new Client({ endpoint: server.endpoint });
    const away = new Queue(name, { client }).job("away", () => {});
    const run = await queue.job("root", (_, job) => job.gather("a", [away.call()])).send();
    await queue.drain();
    assert.match((await failureOf(run)).error ?? "", /give their queue the parent's client/);
  });

  it("fails a parent that has such children in its checkpoint", async (t) => {
    const scene = await Scene.open(t, server);
    const run = await scene.queue.job("root", () => "has begun anew").send(undefined, { id: "p" });
    type Received = { messages: [{ receiptHandle: string }] };
    const [job] = (await scene.act<Received>("receive", {})).messages;
    const checkpoint = { $waybill: { joins: { a: { queue: "away", count: 1, hash: "" } } } };
    await scene.call(`leases/${job.receiptHandle}/nack`, { count: false, delayMs: 0, checkpoint });
    scene.work();
    assert.match((await failureOf(run)).error ?? "", /p\/a\/N of queue away/);
  });

  it("lets one branch go on while another waits, and survives an unawaited send", async (t) => {
    const scene = await Scene.open(t, server);
    const part = scene.queue.job("part", ({ n }: { n: number }) => n);
    const slow = part.call({ n: 0 }, { delayMs: 3_600_000 });
    const whole = scene.queue.job("whole", (_, job) => {
      // The inner join of a function that makes calls must not wait for the outer one.
      const second = async () => (await job.gather("b", [part.call({ n: 1 })])).map(next);
      const next = (n: number) => part.call({ n: n + 1 });
      const branches = Promise.all([job.gather("a", [slow]), job.gather("c", second)]);
      return branches.finally(() => void part.send({ n: 9 }));
    });
    const run = await whole.send();
    await scene.queue.drain();
    assert.equal(await part.get(`${run.id}/c/0`).result(), 2);
    assert.equal((await scene.queue.counts()).succeeded, 2);
  });

  it("commits nothing after another branch has caught its wait", async (t) => {
    const scene = await Scene.open(t, server);
    const part = scene.otherQueue("other").job("part", () => 1);
    const events: string[] = [];
    const whole = scene.queue.job("whole", async (_, job) => {
      job.beforeSave(() => events.push("commit"));
      const make = async () => {
        await job.gather("b", [part.call()]).catch(() => events.push("caught"));
        return [part.call()];
      };
      await Promise.allSettled([job.gather("a", [part.call()]), job.gather("c", make)]);
    });
    scene.loses = ({ path }) => path.endsWith("/joins/a") && setTimeout(300, false);
    const run = await whole.send();
    await scene.queue.drain();
    await reaches(part.get(`${run.id}/a/0`), "waiting");
    assert.deepEqual(events.slice(0, 3), ["commit", "commit", "caught"]);
  });

  it("lets what a waiting run has left behind send after that run", async (t) => {
    const scene = await Scene.open(t, server);
    const part = scene.otherQueue("other").job("part", () => 1);
    const events = new EventEmitter();
    const sends: Promise<{ id: string }>[] = [];
    const whole = scene.queue.job("whole", (_, job) => {
      sends.push(once(events, "flush").then(() => part.send()));
      return job.gather("a", [part.call()]);
    });
    await whole.send();
    await scene.queue.drain();
    events.emit("flush");
    const [late] = await Promise.all(sends);
    assert(late);
    await reaches(part.get(late.id), "waiting");
  });

  it("runs children of children with one slot, and uses no attempt", async (t) => {
    const scene = await Scene.open(t, server, { retries: 0 });
    const tree: JobFunction<{ depth: number }, string> = scene.queue.job("tree");
    const ids: string[] = [];
    tree.handle(async ({ depth }, job: Job<string>) => {
      ids.push(job.id);
      if (!job.checkpoint) await job.save(`${job.tenant}${job.attempt}`);
      const calls = range(depth).map(() => tree.call({ depth: depth - 1 }));
      return `${job.checkpoint}(${(await job.gather("n".repeat(64), calls)).join()})`;
    });
    scene.work();
    const run = await tree.send({ depth: 2 }, { tenant: "t", priority: 7 });
    assert.equal(await run.result(), "t1(t1(t1()),t1(t1()))");
    const page = await scene.call<{ jobs: { queueId: number }[] }>(
      `topics/${scene.name}/groups/${scene.name}/status`,
      { ids: [run.id, ...ids] },
    );
    assert.equal(new Set(page.jobs.map((job) => job.queueId)).size, 1, "all have one priority");
  });

  it("runs each child once although the parent is killed before its snooze", async (t) => {
    const scene = await Scene.open(t, server);
    let starts = 0;
    const part = scene.queue.job("part", ({ n }: { n: number }) => (starts++, n));
    const whole = scene.queue.job("whole", (_, job) =>
      job.gather(
        "parts",
        range(300).map((n) => part.call({ n })),
      ),
    );
    const run = await whole.send();
    const first = scene.spawn(`
      const part = queue.job("part");
      const calls = Array.from({ length: 300 }, (_, n) => part.call({ n }));
      queue.job("whole", (_, job) => job.gather("parts", calls));
      await queue.work();`);
    scene.loses = ({ body }) => body.includes('"children"') && first.kill().then(() => false);
    await first.closed;
    scene.work({ concurrency: 50 });
    assert.deepEqual(await run.result(), range(300));
    assert.equal(starts, 300);
  });

  it("counts failed, cancelled and expired children as ended, and guesses no end", async (t) => {
    const scene = await Scene.open(t, server);
    const other = scene.otherQueue("other");
    const fail = scene.queue.job("fail", () => Promise.reject(new Fail("broken")));
    const purged = other.job("purged");
    const options = [{}, { delayMs: 3_600_000 }, { expireAt: new Date(Date.now() - 1000) }];
    const whole = scene.queue.job("whole", async (_, job) => {
      const outcomes = await Promise.all([
        job.gatherSettled(
          "here",
          options.map((it) => fail.call(undefined, it)),
        ),
        job.gatherSettled("there", [purged.call()]),
      ]);
      const reasons = outcomes.flat().map((it) => (it as { reason: Error }).reason);
      return reasons.map((it) => (it instanceof JobFailed ? it.status.state : it.name));
    });
    scene.work();
    const run = await whole.send();
    await reaches(run, "snoozed");
    await scene.command("topic", "purge", other.name, "--yes");
    await until(async () => /^[23] of 4$/.test((await run.status()).progressText ?? ""));
    await fail.get(`${run.id}/here/1`).cancel();
    assert.match((await failureOf(run)).error ?? "", /there\/0 are purged or past their retention/);
    await scene.act("redrive", { id: run.id });
    const resent = purged.get(`${run.id}/there/0`);
    await until(() => resent.cancel().catch(() => false));
    assert.deepEqual(await run.result(), ["failed", "cancelled", "expired", "cancelled"]);
  });

  it("fails with a child, and after a redrive runs only that child again", async (t) => {
    const scene = await Scene.open(t, server);
    const starts: number[] = [];
    const part = scene.queue.job("part", ({ n }: { n: number }) => {
      if (starts.push(n) === 1) throw new Fail("broken");
      return n;
    });
    const run = await scene.queue
      .job("whole", (_, job) =>
        job.gather(
          "parts",
          range(3).map((n) => part.call({ n })),
        ),
      )
      .send();
    assert.equal(await scene.queue.drain(), 4);
    assert.match(
      (await failureOf(run)).error ?? "",
      /^JobFailed: .*parts\/\d has ended as failed: broken/,
    );
    await scene.act("redrive");
    await scene.queue.drain();
    assert.deepEqual(await run.result(), range(3));
    assert.deepEqual(starts.slice(3), starts.slice(0, 1));
  });

  it("keeps the results and the calls of its first run", async (t) => {
    const scene = await Scene.open(t, server);
    const other = scene.otherQueue("other");
    let starts = 0;
    const part = other.job("part", ({ n }: { n: number }) => n);
    const calls = [part.call({ n: 0 }), part.call({ n: 1 }, { delayMs: 3_600_000 })];
    const whole = scene.queue.job("whole", (_, job) => job.gather("a", () => (starts++, calls)));
    const run = await whole.send();
    scene.work();
    scene.work({}, other);
    await until(async () => (await run.status()).progressText === "1 of 2");
    await scene.command("topic", "purge", `%RESULT%${other.name}`, "--yes");
    await scene.call(`topics/${other.name}/groups/${other.name}/run`, { all: true });
    const children = range(2).map((n) => ({ function: "part", args: { n }, result: n }));
    assert.deepEqual([await run.result(), starts], [children, 1]);
  });

  it("repeats a call whose response is lost, and leaves a full queue room", async (t) => {
    const scene = await Scene.open(t, server, { retries: 0, maxUnfinished: 1 });
    const note = scene.queue.job("note", () => undefined);
    const part = scene.queue.job("part", async () => Boolean(await note.send()));
    const run = await scene.queue.job("whole", (_, job) => job.gather("a", [part.call()])).send();
    scene.loses = ({ path }) =>
      path.endsWith("/joins/a") && scene.requests("/joins/a").length === 2;
    scene.work();
    assert.deepEqual(await run.result(), [true]);
    const depths = scene.requests("/batch").map(({ body }) => body.match(/depth":"(.)/)?.[1]);
    assert.deepEqual(depths, [undefined, "2"]);
  });

  it("passes its children through a hook that sends one at a time", async (t) => {
    const { queue } = await Scene.open(t, server);
    let line: Promise<unknown> = Promise.resolve();
    queue.aroundSend((_, next) => (line = line.then(next)));
    const part = queue.job("part", ({ n }: { n: number }) => n);
    const calls = range(3).map((n) => part.call({ n }));
    const run = await queue.job("whole", (_, job) => job.gather("a", calls)).send();
    await queue.drain();
    assert.deepEqual(await run.result(), range(3));
  });

  it("fails a parent that has one name for two joins", async (t) => {
    const { queue } = await Scene.open(t, server);
    const part = queue.job("part", ({ n }: { n: number }) => n);
    const whole = queue.job("whole", async (_, job) => {
      for (const n of [1, 2]) await job.gather("a", [part.call({ n })]);
    });
    const run = await whole.send();
    await queue.drain();
    assert.match((await failureOf(run)).error ?? "", /give each its own name/);
  });

  it("fails a parent that forgets to await it, and not the process", async (t) => {
    const { queue } = await Scene.open(t, server);
    const part = queue.job("part", () => 1);
    const run = await queue
      .job("whole", (_, job) => void job.gather("parts", [part.call()]))
      .send();
    await queue.drain();
    assert.match((await failureOf(run)).error ?? "", /await job.gather/);
  });

  it("waits in an ordered queue, although the parent catches every error", async (t) => {
    const { queue } = await Scene.open(t, server, { ordered: true });
    const part = queue.job("part", () => "part");
    const whole = queue.job("whole", (_, job) =>
      job.gather("constructor", [part.call()]).catch(() => "caught"),
    );
    const run = await whole.send(undefined, { orderKey: "key" });
    await queue.drain();
    assert.deepEqual(await run.result(), ["part"]);
  });

  for (const means of ["the library", "a command"]) {
    it(`begins no descendant after a cancel by ${means}`, async (t) => {
      const scene = await Scene.open(t, server);
      const leaf = scene.otherQueue("other").job("leaf", () => "has run");
      const branch = scene.queue.job("branch", (_, job) => job.gather("b", [leaf.call()]));
      const run = await scene.queue
        .job("root", (_, job) => job.gather("a", [branch.call()]))
        .send();
      const stop = scene.work({ drainTimeoutMs: Infinity });
      const grandchild = leaf.get(`${run.id}/a/0/b/0`);
      await reaches(grandchild, "waiting");
      if (means === "a command") await scene.act("cancel", { id: run.id });
      else await stop().then(() => run.cancel());
      assert.equal((await failureOf(grandchild)).state, "cancelled");
    });
  }

  it("invokes its children directly without a server", async () => {
    const queue = new Queue("offline");
    const part = queue.job("part", ({ n }: { n: number }) => 1 / n);
    const whole = queue.job("whole", (args: { n: number }, job) =>
      job.gather("parts", [part.call(args)]),
    );
    assert.deepEqual(await whole.invoke({ n: 2 }), [0.5]);
    await assert.rejects(whole.invoke({ n: 0 }), JobFailed);
  });
});
