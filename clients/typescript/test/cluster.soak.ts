// Schedules and joins at their full size, on three brokers, while processes are killed.
import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { join } from "node:path";
import { it, type TestContext } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import {
  configFile,
  newFolder,
  Process,
  PROGRAMS,
  range,
  SMALL_STORE,
  standalone,
  until,
} from "./processes.js";
import { Scene, stopOf } from "./scene.js";

async function freeAddress(): Promise<string> {
  // Outgoing connections come from 127.0.0.1, so none takes a port here while its broker is down.
  const listener = createServer().listen(0, "127.0.0.2");
  await once(listener, "listening");
  const { port } = listener.address() as AddressInfo;
  await once(listener.close(), "close");
  return `127.0.0.2:${port}`;
}

async function cluster(t: TestContext, variables: object = {}) {
  const started: Process[] = [];
  const start = async (program: string, address: string, settings: object) => {
    const admin = await freeAddress();
    const args = ["--config", configFile(settings), "--listen", address, "--admin-listen", admin];
    const process = new Process(join(PROGRAMS, program), args, variables);
    started.push(process);
    await until(() =>
      fetch(`http://${admin}/readyz`).then(
        ({ ok }) => ok,
        () => assert.equal(process.child.exitCode, null, process.log),
      ),
    );
    return process;
  };
  const [endpoint = "", ...addresses] = await Promise.all(range(4).map(freeAddress));
  const clusterBrokers = addresses.join(";");
  const brokers = await Promise.all(
    addresses.map(async (address, n) => {
      const settings = {
        ...SMALL_STORE,
        clusterBrokers,
        brokerName: `broker-${n}`,
        brokerIP1: "127.0.0.2",
        storePathRootDir: newFolder(),
        autoCreateTopicEnable: true,
        autoCreateSubscriptionGroup: true,
      };
      let process = await start("waybill-broker", address, settings);
      return async (meanwhile: () => Promise<unknown>) => {
        await process.kill();
        await meanwhile();
        process = await start("waybill-broker", address, settings);
      };
    }),
  );
  const process = await start("waybill-sidecar", endpoint, { namesrvAddr: clusterBrokers });
  const scene = await Scene.open(
    t,
    { endpoint, broker: addresses[0] ?? "", process },
    { retries: 50 },
  );
  t.after(() => Promise.all(started.map((it) => it.kill())));
  await scene.queue.drain();
  return { scene, outages: brokers };
}

const JOINER = `
  const part = queue.job("part", ({ n }) => n);
  queue.job("whole", ({ length }, job) =>
    job.gather("parts", Array.from({ length }, (_, n) => part.call({ n }))));
  await queue.work({ concurrency: 100 });`;

it("joins 10,000 children while workers and brokers are killed", async (t) => {
  const { scene, outages } = await cluster(t);
  const run = await scene.queue.job<{ length: number }, number[]>("whole").send({ length: 10_000 });
  for (const outage of outages) {
    const acks = scene.requests("/ack").length;
    const worker = scene.spawn(JOINER);
    await until(() => scene.requests("/ack").length > acks + 5);
    await outage(() => worker.kill());
  }
  scene.spawn(JOINER);
  assert.deepEqual(await run.result(), range(10_000));
});

it("serves several queues on every broker, also while one is down", async (t) => {
  const { scene, outages } = await cluster(t);
  const queues = range(3).map((index) => scene.otherQueue(index));
  const echoes = queues.map((queue) => queue.job("echo", ({ n }: { n: number }) => n));
  const roundTrips = async () => {
    for (const n of range(6)) {
      for (const echo of echoes) assert.equal(await (await echo.send({ n })).result(), n);
    }
  };
  scene.work({ concurrency: 2 }, queues);
  await roundTrips();
  await outages[1]?.(async () => {
    await roundTrips();
    await assert.rejects(scene.queue.redrive(), { name: "Unavailable", message: /broker/ });
  });
});

it("finishes 1,000 waiting parents", async (t) => {
  const { scene } = await cluster(t);
  const whole = scene.queue.job<{ length: number }, number[]>("whole");
  const runs = await Promise.all(range(1000).map(() => whole.send({ length: 2 })));
  scene.spawn(JOINER);
  assert.deepEqual(
    await Promise.all(runs.map((run) => run.result())),
    runs.map(() => [0, 1]),
  );
});

it("runs each tick once with ten workers and a broker that dies", async (t) => {
  const { scene, outages } = await cluster(t);
  const ticks: number[] = [];
  for (const queue of range(10).map(() => scene.sameQueue())) {
    const report = queue.job("report", (_, job) => ticks.push(Number(job.tick)));
    queue.schedule("* * * * *", report.call(), { missed: "all" });
    scene.work({}, queue);
  }
  await until(() => ticks.length);
  await sleep(50_000);
  await outages[1]?.(() => sleep(20_000));
  await until(() => ticks.length >= 3, 180_000);
  assert.deepEqual(
    ticks.sort(),
    ticks.map((_, n) => Math.min(...ticks) + n * 60_000),
  );
});

it("releases a job that ignores its stop", async (t) => {
  const { scene } = await cluster(t);
  let starts = 0;
  const stubborn = scene.queue.job("stubborn", async (_, job) => {
    if (++starts === 1) await stopOf(job).then(() => until(() => starts > 1));
    return job.attempt;
  });
  const stop = scene.work();
  const run = await stubborn.send();
  await until(() => starts);
  await stop();
  assert.match(scene.warnings.join(), /have not ended in time/);
  scene.work();
  assert.equal(await run.result(), 1);
});

it("joins results that exceed one response", async (t) => {
  const { queue } = await Scene.open(t, await standalone());
  const part = queue.job("part", () => "x".repeat(1_500_000));
  const run = await queue
    .job(
      "whole",
      async (_, job) =>
        (
          await job.gather(
            "parts",
            range(4).map(() => part.call()),
          )
        ).join("").length,
    )
    .send();
  await queue.drain();
  assert.equal(await run.result(), 6_000_000);
});

it("ends a worker that starts in a deleted pod", async (t) => {
  const pod = { WAYBILL_DRAIN_SOCKET: `test-${process.pid}`, WAYBILL_ANNOUNCE_DELETION: "true" };
  const { scene } = await cluster(t, pod);
  await new Process(join(PROGRAMS, "waybill-sidecar"), ["--stop-deliveries"], pod).succeeds();
  await scene.spawn(JOINER).succeeds();
});

it("never lets a report wait in one request with those to another broker", async (t) => {
  const { scene } = await cluster(t);
  let begun = 0;
  let release: (value?: unknown) => void = () => undefined;
  const together = new Promise((resolve) => (release = resolve));
  const save = scene.queue.job("save", async (_: object, job) => {
    if (++begun === 30) release();
    await together;
    await job.save(1);
  });
  const runs = [];
  // Single sends go round the brokers.
  while (runs.length < 30) runs.push(await save.send({}));
  scene.work({ concurrency: 30 });
  await Promise.all(runs.map((run) => run.result()));
  const sizes = scene
    .requests("/extend")
    .map(({ body }) => (JSON.parse(body) as { entries: unknown[] }).entries.length);
  assert.deepEqual(sizes, [10, 10, 10]);
});
