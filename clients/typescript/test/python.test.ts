import assert from "node:assert/strict";
import { join } from "node:path";
import { describe, it, type TestContext } from "node:test";
import { Queue } from "waybill-queue";
import { Process, ROOT, standalone } from "./processes.js";
import { failureOf, Scene } from "./scene.js";

const server = await standalone();
const LAST = new Date(Date.now() - 43_200_000).setUTCMinutes(0, 0, 0);
const DAILY = `0 ${new Date(LAST).getUTCHours()} * * *`;

/** Defines the application of peer.py. */
async function application(t: TestContext) {
  const scene = await Scene.open(t, server);
  const queues = {
    queue: scene.queue,
    parts: new Queue(`${scene.name}-parts`, { client: scene.client }),
  };
  const part = queues.parts.job(
    "part",
    ({ text }: { text: string }, job) => `js ${text} ${job.tenant}`,
  );
  const whole = scene.queue.job("whole", async ({ texts }: { texts: string[] }, job) => {
    if (!job.checkpoint) await job.save("begun in js");
    return [
      job.checkpoint,
      ...(await job.gather(
        "parts",
        texts.map((text) => part.call({ text })),
      )),
    ];
  });
  const report = scene.queue.job(
    "report",
    (_, job) => `js ${job.tick?.toISOString().replace(".000", "")}`,
  );
  scene.queue.schedule(DAILY, report.call());
  const variables = {
    WAYBILL_ENDPOINT: scene.endpoint,
    PYTHONPATH: join(ROOT, "clients/python/src"),
  };
  const py = (action: string) =>
    new Process(
      join(ROOT, ".cache/tools/bin/python"),
      ["test/peer.py", scene.name, DAILY, action],
      variables,
    ).succeeds();
  const js = (name: keyof typeof queues) => queues[name].drain();
  return { scene, queues, part, whole, report, run: { py, js } };
}

describe("the Python library", { concurrency: 2 }, () => {
  it("sends a job to TypeScript, and fails one from there", async (t) => {
    const { scene, queues, part, run } = await application(t);
    const empty = await part.send({ text: "" });
    await run.py("parts");
    assert.equal((await failureOf(empty)).error, "empty in Python");
    scene.work({}, queues.parts);
    assert.equal(JSON.parse(await run.py("send")), "js ü acme");
  });

  for (const [first, second] of [
    ["py", "js"],
    ["js", "py"],
  ] as const) {
    it(`shares a join and a schedule that begin in ${first} and go on in ${second}`, async (t) => {
      const { scene, whole, report, run } = await application(t);
      // With so long an id, those of the children are hashed.
      const parent = await whole.send(
        { texts: ["a", "ü"] },
        { tenant: "acme", id: "ü".repeat(50) },
      );
      await scene.sendTick("report", LAST);
      await run[first]("queue");
      await scene.sendTick("report", LAST + 86_400_000);
      await run[second]("parts");
      await scene.act("retry");
      await scene.act("run");
      await run[second]("queue");
      assert.deepEqual(await parent.result(), [
        `begun in ${first}`,
        `${second} a acme`,
        `${second} ü acme`,
      ]);
      for (const [day, language] of [first, second].entries()) {
        const time = new Date(LAST + day * 86_400_000).toISOString().replace(".000", "");
        assert.equal(await report.get(`cron/report/${time}`).result(), `${language} ${time}`);
      }
    });
  }
});
