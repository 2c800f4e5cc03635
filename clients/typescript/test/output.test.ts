// A job's output. The kit has the cases that every library passes.
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it } from "node:test";
import type { Output } from "waybill-queue";
import { standalone } from "./processes.js";
import { reaches, Scene, stopOf } from "./scene.js";

const server = await standalone();

async function textOf(parts: AsyncIterable<Output>): Promise<string> {
  let text = "";
  for await (const part of parts) text += part.text;
  return text;
}

describe("output", { concurrency: 4 }, () => {
  for (const options of ["{ concurrency: 2 }", "{ processes: 2 }"]) {
    it(`has each job's own logs with ${options}`, async (t) => {
      const scene = await Scene.open(t, server);
      const folder = scene.application("");
      const code = `
        import { Queue } from "waybill-queue";
        const queue = new Queue("${scene.name}", { captureLogs: true });
        queue.job("talk", async ({ name }, job) => {
          job.write("begun\\n");
          await new Promise((resolve) => setTimeout(resolve, 50));
          console.log("from %s", name);
          console.error(name);
        });
        await queue.work(${options});`;
      writeFileSync(join(folder, "app.mjs"), code);
      const talk = scene.queue.job<{ name: string }>("talk");
      const [a, b] = await Promise.all([talk.send({ name: "a" }), talk.send({ name: "b" })]);
      scene.start(folder, ["app.mjs"]);
      assert.equal(await textOf(a.output()), "begun\nfrom a\na\n");
      assert.equal(await textOf(b.output()), "begun\nfrom b\nb\n");
    });
  }

  it("has whole characters, and the last words of a child that is killed", async (t) => {
    const scene = await Scene.open(t, server, { retries: 0 });
    const folder = scene.application("");
    const code = `
      import { Queue } from "waybill-queue";
      const queue = new Queue("${scene.name}", { captureLogs: true });
      queue.job("flood", (_, job) => {
        for (let count = 0; count < 5000; count++) job.write("x");
      });
      queue.job("crash", () => {
        for (const byte of Buffer.from("日本")) process.stdout.write(Buffer.of(byte));
        process.kill(process.pid, "SIGKILL");
      });
      await queue.work({ processes: 1 });`;
    writeFileSync(join(folder, "app.mjs"), code);
    scene.start(folder, ["app.mjs"]);
    for (const [name, text] of Object.entries({ flood: "x".repeat(5000), crash: "日本" })) {
      const run = await scene.queue.job(name).send();
      assert.equal(await textOf(run.output()), text);
    }
  });

  it("keeps the end of a child's long text", async (t) => {
    const scene = await Scene.open(t, server);
    const folder = scene.application("");
    const code = `
      import { existsSync } from "node:fs";
      import { Queue } from "waybill-queue";
      const queue = new Queue("${scene.name}");
      queue.job("flood", async (_, job) => {
        for (let count = 0; count < 8000; count++) job.write("x".repeat(1000));
        job.write("the end");
        while (!existsSync("go")) await new Promise((resolve) => setTimeout(resolve, 20));
      });
      await queue.work({ processes: 1 });`;
    writeFileSync(join(folder, "app.mjs"), code);
    scene.start(folder, ["app.mjs"]);
    let text = "";
    for await (const part of (await scene.queue.job("flood").send()).output()) {
      text += part.text;
      if (text.length >= 4 << 20) writeFileSync(join(folder, "go"), "");
    }
    assert.deepEqual([text.length, text.slice(-8)], [(4 << 20) + (64 << 10), "xthe end"]);
  });

  it("can be read without following, and from a cursor", async (t) => {
    const scene = await Scene.open(t, server);
    const talk = scene.queue.job("talk", async (_, job) => {
      job.write("one \udc80");
      await stopOf(job);
    });
    const run = await talk.send();
    assert.equal(await textOf(run.output({ follow: false })), "");
    scene.work();
    const { text, cursor } = (await run.output().next()).value as Output;
    assert.equal(text, "one \ufffd");
    const rest = textOf(run.output({ after: cursor }));
    await run.cancel();
    assert.equal(await rest, "");
  });

  it("costs its job nothing if it is refused for good", async (t) => {
    const scene = await Scene.open(t, server);
    scene.refusal = 413;
    scene.refuses = ({ path }) => path.endsWith("/leases/output");
    const run = await scene.queue.job("talk", (_, job) => job.write("text")).send();
    scene.work();
    await reaches(run, "succeeded");
    assert(scene.warnings.some((line) => line.includes("is not kept")));
  });
});
