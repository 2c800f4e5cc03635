// What a worker notices only after many seconds.
import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { standalone, until } from "./processes.js";
import { reaches, Scene } from "./scene.js";

const server = await standalone();

/** Lets nothing more arrive on the open streams, and tells neither end, as a NAT does. */
function silenceStreams(scene: Scene): void {
  for (const { response } of scene.requests("/sessions")) {
    Object.assign(response, { write: () => true, end: () => response });
  }
}

describe("a worker", { concurrency: true }, () => {
  for (const moment of ["before", "during"]) {
    it(`keeps a blocking job if its stream goes silent ${moment} the job`, async (t) => {
      const scene = await Scene.open(t, server, { retries: 0 });
      const worker = scene.spawn(`
        queue.job("block", (_, job) => {
          console.log("begun");
          Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 30_000);
          return job.attempt;
        });
        await queue.work();`);
      await until(() => worker.log.includes("works on queue"));
      if (moment === "before") silenceStreams(scene);
      const run = await scene.queue.job("block").send();
      await reaches(run, "running");
      if (moment === "during") silenceStreams(scene);
      assert.equal(await run.result(), 1);
      assert.equal(await worker.stop(), "begun\n");
    });
  }

  it("opens few streams once it is idle again", async (t) => {
    const scene = await Scene.open(t, server);
    const run = await scene.queue.job("one", () => 1).send();
    scene.work();
    await run.result();
    const before = scene.requests("/sessions").length;
    await sleep(30_000);
    assert(scene.requests("/sessions").length - before <= 3);
  });

  it("warns again and again of a new child that hangs in its start hook", async (t) => {
    const scene = await Scene.open(t, server);
    const folder = scene.application(`
      import { existsSync, writeFileSync } from "node:fs";
      queue.job("spoil", () => writeFileSync("hang", ""));
      queue.onStart(() => existsSync("hang") && new Promise(() => {}));
      await queue.work({ processes: 1, maxJobsPerProcess: 1 });`);
    const worker = scene.start(folder, ["app.mjs"]);
    await (await scene.queue.job("spoil").send()).result();
    await until(() => /waited 30 s for its process[^]*waited 60 s/.test(worker.log), 180_000);
    await worker.stop();
  });
});
