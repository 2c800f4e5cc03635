import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { Fail, Queue, type ScheduleOptions } from "waybill-queue";
import { range, standalone, until } from "./processes.js";
import { reaches, Scene } from "./scene.js";

const server = await standalone();
const DAY_MS = 86_400_000;
// A daily time that is half a day away, so that no tick comes due during a test.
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
  it("runs each time once, whatever workers start and stop", async (t) => {
    const scene = await Scene.open(t, server);
    const days: number[] = [];
    const start = () => {
      const queue = scene.sameQueue();
      daily(queue, {}, days);
      return scene.work({ drainTimeoutMs: Infinity }, queue);
    };
    const stops = range(3).map(start);
    await until(() => scene.requests("/batch").filter((it) => it.response.closed).length >= 3);
    await Promise.all(stops.map((stop) => stop()));
    assert.equal((await scene.act<{ jobs: number }>("run")).jobs, 3);
    const stop = start();
    await until(() => days.length >= 3);
    await stop();
    assert.deepEqual(days.sort(), [1, 2, 3]);
    assert.equal((await scene.act<{ jobs: number }>("run")).jobs, 3);
  });

  for (const [missed, count] of [
    ["latest", 1],
    ["all", 100],
    ["none", 0],
  ] as const) {
    it(`with missed ${missed} runs ${count} after a long pause, and then as usual`, async (t) => {
      const scene = await Scene.open(t, server);
      const days = daily(scene.queue, { missed });
      for (const day of [-400, -399, -398]) await scene.sendTick("report", LAST + day * DAY_MS);
      await scene.queue.drain();
      assert.deepEqual(
        days.sort((a, b) => b - a),
        range(count).map((n) => 0 - n),
      );
      assert.equal(scene.sentIds("tick/").length, 3);
      assert.match(scene.warnings.join(), /is late, and skips/);
    });
  }

  it("skips a time while the last job is unfinished", async (t) => {
    const [scene, other] = [await Scene.open(t, server), await Scene.open(t, server)];
    scene.queue.schedule(DAILY, other.queue.job("report", () => 1).call(), { overlap: "skip" });
    for (const days of [[1, 2], [3]]) {
      for (const day of days) await scene.sendTick("report", LAST + day * DAY_MS);
      await scene.queue.drain();
      assert.equal(await other.queue.drain(), 1);
    }
  });

  it("loses no tick to an old worker or to an outage", async (t) => {
    const scene = await Scene.open(t, server, { retries: 0, ordered: true });
    await scene.queue.drain();
    await scene.sendTick("report", LAST);
    assert.equal(await scene.queue.drain(), 1);
    const days = daily(scene.queue);
    for (const isDown of [true, false]) {
      scene.refuses = ({ path }) => isDown && path.endsWith("/batch");
      await scene.act("retry");
      await scene.queue.drain();
      assert.deepEqual(days, isDown ? [] : [0]);
    }
  });

  it("ends once its time has changed, and resumes when it is restored", async (t) => {
    const scene = await Scene.open(t, server);
    const report = scene.queue.job("report");
    scene.queue.schedule(`3${DAILY}`, report.call());
    const tick = report.get(await scene.sendTick("report", LAST));
    await scene.outlastRollout();
    await until(() => scene.queue.drain());
    await reaches(tick, "succeeded");
    assert.deepEqual(scene.sentIds(""), []);
    const restored = scene.sameQueue();
    const days = daily(restored);
    scene.work({}, restored);
    await until(async () => (await scene.act<{ jobs: number }>("run")).jobs);
    await until(() => days.length);
  });

  it("is refused at once if it is invalid", () => {
    const queue = new Queue("offline");
    const call = queue.job("report").call();
    assert.throws(() => queue.schedule("0 0 30 2 *", call), /never fires/);
    assert.throws(() => queue.schedule("* * * * * *", call), /five fields/);
    assert.throws(() => queue.schedule("61 * * * *", call), /minute/);
    assert.throws(() => queue.schedule(DAILY, call, { timezone: "Mars/Olympus" }), /Mars/);
    queue.schedule(DAILY, call);
    assert.throws(() => queue.schedule(DAILY, call), /two schedules/);
  });
});

describe("a change of the clocks", () => {
  for (const [timezone, expression, dayStart, hours, first, count] of [
    ["Europe/Berlin", "30 2 * * *", "2021-03-27T23:00Z", 23, "2021-03-28T01:00Z", 1],
    ["Europe/Berlin", "30 2 * * *", "2021-10-30T22:00Z", 25, "2021-10-31T00:30Z", 1],
    ["Europe/Berlin", "*/30 * * * *", "2021-03-27T23:00Z", 23, "2021-03-27T23:00Z", 46],
    ["Europe/Berlin", "*/30 * * * *", "2021-10-30T22:00Z", 25, "2021-10-30T22:00Z", 50],
    ["America/Santiago", "0 0 * * *", "2021-09-05T04:00Z", 23, "2021-09-05T04:00Z", 1],
  ] as const) {
    it(`gives "${expression}" in ${timezone} ${count} runs from ${first}`, async (t) => {
      // For the server these ticks are due, so the worker passes through the day at once.
      t.mock.method(Date, "now", () => Date.parse(dayStart) - 1);
      const scene = await Scene.open(t, server);
      scene.queue.schedule(expression, scene.queue.job("report", () => 1).call(), { timezone });
      scene.work();
      const dayEnd = Date.parse(dayStart) + hours * 3_600_000;
      const times = () =>
        scene
          .sentIds("cron/report/")
          .map((time) => Date.parse(time))
          .sort();
      const ofDay = () => times().filter((time) => time < dayEnd);
      await until(() => ofDay().length >= count && times().length > ofDay().length + 3);
      assert.deepEqual(
        ofDay(),
        range(count).map((n) => Date.parse(first) + n * 1_800_000),
      );
    });
  }
});
