// Responses that are a proxy's own, or that it holds back.
import assert from "node:assert/strict";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { it } from "node:test";
import { range, standalone, until } from "./processes.js";
import { reaches, Scene, stopOf } from "./scene.js";

const server = await standalone();

it("a proxy's 404 is a wrong endpoint at first, and an outage after a success", async (t) => {
  const scene = await Scene.open(t, server);
  const one = scene.queue.job("one", () => 1);
  scene.refusal = 404;
  scene.refuses = () => true;
  await assert.rejects(scene.queue.work({ signal: t.signal }), { code: "UNEXPECTED_RESPONSE" });

  scene.refuses = () => false;
  const stop = scene.work();
  await reaches(await one.send(), "succeeded");
  const refused: string[] = [];
  scene.refuses = ({ path }) => refused.push(path) > 0;
  for (const { response } of scene.requests("")) response.destroy();
  for (const call of ["/sessions", "/receive"]) {
    await until(() => refused.filter((path) => path.endsWith(call)).length >= 2);
  }
  scene.refuses = () => false;
  await reaches(await one.send(), "succeeded");
  await stop();
  assert.match(scene.warnings.join("\n"), /retrying: status 404 .* check the proxy/);
});

it("a job that is cancelled while its response is on the way does not begin", async (t) => {
  const scene = await Scene.open(t, server);
  const begun: string[] = [];
  const wait = scene.queue.job("wait", async ({ name }: { name: string }, job) => {
    begun.push(name);
    await stopOf(job);
  });
  const witness = await wait.send({ name: "witness" });
  const stop = scene.work({ concurrency: 2 });
  await until(() => begun.length);
  const held = Promise.withResolvers<boolean>();
  scene.loses = ({ path }) => path.endsWith("/receive") && held.promise;
  const late = await wait.send({ name: "late" });
  await reaches(late, "running");
  await late.cancel();
  // The stream tells of the witness's stop after that of the other job.
  await witness.cancel();
  await until(() => scene.requests("/ack").length);
  held.resolve(false);
  await until(() => scene.requests("/nack").length || begun.length > 1);
  await stop();
  assert.deepEqual(begun, ["witness"]);
});

it("a worker names the job whose outcome is void", async (t) => {
  const scene = await Scene.open(t, server);
  const run = await scene.queue.job("one", () => 1).send();
  scene.refuses = ({ path }) => path.endsWith("/ack");
  scene.work();
  await until(() => scene.requests("/ack").length);
  await run.cancel();
  scene.refuses = () => false;
  await until(() => scene.warnings.some((line) => line.includes(`${run.id} was cancelled`)));
});

it("a worker that must end in an outage names its finished job", async (t) => {
  const scene = await Scene.open(t, server);
  const run = await scene.queue.job("one", () => 1).send();
  scene.refuses = ({ path }) => path.endsWith("/ack");
  const stop = scene.work();
  await until(() => scene.requests("/ack").length);
  await stop();
  const log = scene.warnings.join("\n");
  assert.match(log, new RegExp(`job ${run.id} has ended, but the server has not confirmed`));
  assert.doesNotMatch(log, /have not ended in time/);
});

it("a full request of acks does not wait for the response to the one before", async (t) => {
  const scene = await Scene.open(t, server);
  const gate = Promise.withResolvers<void>();
  let begun = 0;
  const meet = scene.queue.job("meet", () => {
    begun++;
    return gate.promise;
  });
  const runs = await Promise.all(range(64).map(() => meet.send()));
  scene.work({ concurrency: 64 });
  await until(() => begun === 64);

  let requests = 0;
  const count = (message: unknown) => {
    if ((message as { request: { path: string } }).request.path.endsWith("/ack")) requests++;
  };
  subscribe("undici:request:create", count);
  t.after(() => unsubscribe("undici:request:create", count));
  gate.resolve();
  // No response and no timer can come before this.
  await new Promise((resume) => setImmediate(resume));
  assert.equal(requests, 2);
  await Promise.all(runs.map((run) => reaches(run, "succeeded")));
});
