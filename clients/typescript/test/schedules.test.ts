import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Fail, type Queue, type ScheduleOptions } from "waybill-queue";
import { range, standalone, until } from "./processes.js";
import { reaches, Scene } from "./scene.js";

const server = await standalone();
const DAY_MS = 86_400_000;
// A daily time that is half a day away, so that it does not come due during a test.
const LAST = new Date(Date.now() - DAY_MS / 2).setUTCMinutes(0, 0, 0);
const DAILY = `0 ${new Date(LAST).getUTCHours()} * * *`;

/** Schedules a job that fails, and returns the days of its runs, counted from `LAST`. */
function daily(queue: Queue, options?: ScheduleOptions, days: number[] = []): number[] {
  const report = queue.job("report", (_, job) => {
    days.push((Number(job.tick) - LAST) / DAY_MS);
    if (days.length === 1) throw new Fail("a failure does not end the schedule");
  });
  queue.schedule(DAILY, report.call(), options);
  return days;
}

describe("a schedule", { concurrency: 4 }, () => {
  it("is managed at run time by any process, without a worker", async (t) => {
    const { queue } = await Scene.open(t, server);
    const { schedules } = queue;
    const echo = queue.job("echo", ({ text }: { text: string }) => text);
    const made = await schedules.put("digest:7", DAILY, echo.call({ text: "old" }));
    assert.deepEqual(
      made.next.map(Number),
      [1, 2, 3].map((day) => LAST + day * DAY_MS),
    );
    assert.deepEqual((await schedules.pause("digest:7")).next, []);
    assert.ok((await schedules.put("digest:7", DAILY, echo.call({ text: "new" }))).paused);
    const run = echo.get(await schedules.run("digest:7"));
    assert.equal(await queue.drain(), 1);
    assert.equal(await run.result(), "new");
    assert.deepEqual((await schedules.resume("digest:7")).next, made.next);
    const listed = [];
    for await (const schedule of schedules.list()) listed.push(schedule.lastJob);
    assert.deepEqual(listed, [{ id: run.id, state: "succeeded" }]);
    assert.equal(await schedules.delete("digest:7"), true);
    assert.equal(await schedules.get("digest:7"), undefined);
    await assert.rejects(schedules.run("digest:7"), { code: "SCHEDULE_NOT_FOUND" });
  });

  it("keeps the days that a range to SUN had in release 0.4.0", async (t) => {
    const scene = await Scene.open(t, server);
    const call = scene.queue.job("report", () => 1).call();
    scene.queue.schedule("0 0 * * SUN-SUN", call, { name: "weekly" });
    scene.queue.schedule("0 0 * * 0-SUN", call, { name: "daily" });
    scene.work();
    const daysOf = async (name: string) => {
      await until(() => scene.queue.schedules.get(name).catch(() => undefined));
      return (await scene.queue.schedules.get(name))?.next.map((time) => time.getUTCDay()) ?? [];
    };
    assert.deepEqual(await daysOf("weekly"), [0, 0, 0]);
    const [first = 0, ...rest] = await daysOf("daily");
    assert.deepEqual(rest, [(first + 1) % 7, (first + 2) % 7]);
  });

  it("sends one job for a run whose response is lost", async (t) => {
    const scene = await Scene.open(t, server);
    await scene.queue.schedules.put("once", DAILY, scene.queue.job("report", () => 1).call());
    scene.loses = ({ path }) => path.endsWith("/run") && scene.requests("/run").length === 1;
    await scene.queue.schedules.run("once");
    assert.deepEqual([scene.requests("/run").length, await scene.queue.drain()], [2, 1]);
  });

  it("in code is stated by its workers, and keeps its days", async (t) => {
    const scene = await Scene.open(t, server);
    const report = scene.queue.job("report", () => 1);
    const forms = [
      ["0 0 */2 * 1", "0 0 1-31/2 * 1"],
      ["0 0 1 * */2", "0 0 1 * 0-6/2"],
      ["0 0 */2 * *", "0 0 */2 * *"],
      ["0 0 */2 * +1", "0 0 */2 * +1"],
    ] as const;
    for (const [n, [cron]] of forms.entries()) {
      scene.queue.schedule(cron, report.call(), { name: `form-${n}` });
    }
    scene.work();
    await until(() => scene.queue.schedules.get("form-3"));
    const stated = [];
    for await (const { cron, owner } of scene.queue.schedules.list()) stated.push([cron, owner]);
    assert.deepEqual(
      stated,
      forms.map(([, cron]) => [cron, "code"]),
    );
    assert.match(scene.warnings.join(), /form-0 keeps its days as "0 0 1-31\/2 \* 1"/);
    await assert.rejects(scene.queue.schedules.delete("form-0"), { code: "SCHEDULE_CONFLICT" });
  });

  it("in code is withdrawn by a worker that drains", async (t) => {
    const scene = await Scene.open(t, server);
    let hasBegun = false;
    let mayEnd = false;
    const slow = scene.queue.job("slow", async () => {
      hasBegun = true;
      await until(() => mayEnd);
    });
    scene.queue.schedule(DAILY, slow.call());
    await slow.send();
    const stop = scene.work({ drainTimeoutMs: DAY_MS });
    await until(() => hasBegun);
    const stopped = stop();
    const lists = () =>
      scene
        .requests("/schedules")
        .map(({ body }) => JSON.parse(body) as { worker: string; leave?: boolean });
    await until(() => lists().some(({ leave }) => leave));
    mayEnd = true;
    await stopped;
    const worker = lists()[0]?.worker;
    assert.match(worker ?? "", /@/);
    assert.deepEqual(lists().at(-1), { schedules: [], worker, leave: true });
  });

  for (const [missed, count] of [
    ["latest", 1],
    ["all", 100],
    ["none", 0],
  ] as const) {
    it(`with missed ${missed} runs ${count} for old ticks after a long pause`, async (t) => {
      const scene = await Scene.open(t, server);
      const days = daily(scene.queue, { missed });
      for (const day of [-400, -399, -398]) await scene.sendTick("report", LAST + day * DAY_MS);
      await scene.queue.drain();
      assert.deepEqual(
        days.sort((a, b) => b - a),
        range(count).map((n) => 0 - n),
      );
    });
  }

  it("sends to another queue, and skips a time while the last job is unfinished", async (t) => {
    const [scene, other] = [await Scene.open(t, server), await Scene.open(t, server)];
    scene.queue.schedule(DAILY, other.queue.job("report", () => 1).call(), { overlap: "skip" });
    for (const days of [[1, 2], [3]]) {
      for (const day of days) await scene.sendTick("report", LAST + day * DAY_MS);
      await scene.queue.drain();
      assert.equal(await other.queue.drain(), 1);
    }
  });

  it("loses no old tick to a worker without it or to an outage", async (t) => {
    const scene = await Scene.open(t, server, { retries: 0, ordered: true });
    await scene.queue.drain();
    await scene.sendTick("report", LAST);
    assert.equal(await scene.queue.drain(), 1);
    const days = daily(scene.queue);
    for (const isDown of [true, false]) {
      scene.refuses = ({ path }) => isDown && path.endsWith("/schedules");
      await scene.act("retry");
      await scene.queue.drain();
      assert.deepEqual(days, isDown ? [] : [0]);
    }
  });

  it("drops an old tick that no worker has known for long", async (t) => {
    const scene = await Scene.open(t, server);
    const tick = scene.queue.job("report").get(await scene.sendTick("report", LAST));
    await scene.outlastRollout();
    await until(() => scene.queue.drain());
    await reaches(tick, "succeeded");
  });

  it("is refused if it is invalid", async (t) => {
    const { queue } = await Scene.open(t, server);
    const call = queue.job("report", () => 1).call();
    assert.throws(() => queue.schedule("* * * * * *", call), /five fields/);
    assert.throws(() => queue.schedule(DAILY, call, { timezone: "Mars/Olympus" }), /Mars/);
    await assert.rejects(queue.schedules.put("s", "61 * * * *", call), /invalid cron/);
    for (const cron of ["61 * * * *", "* 9-5 * * *", "*/0 * * * *", "0 0 * * MO"]) {
      assert.throws(() => queue.schedule(cron, call), /invalid cron/);
    }
    assert.throws(() => queue.schedule("0 0 30,31 FEB *", call), /never fires/);
    queue.schedule("5/15 ? L,1 jan-3 sat-sun", call, { name: "valid" });
    // Only the server finds this mistake.
    queue.schedule("0 0 30 2 +1", call);
    assert.throws(() => queue.schedule(DAILY, call), /two schedules/);
    await assert.rejects(queue.work({ signal: t.signal }), /never fires/);
  });
});
