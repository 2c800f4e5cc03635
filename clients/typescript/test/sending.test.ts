import assert from "node:assert/strict";
import { join } from "node:path";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import {
  Client,
  type ClientOptions,
  Job,
  JobNotFound,
  Queue,
  Rejected,
  Unavailable,
} from "waybill-queue";
import { configFile, newFolder, Process, range, standalone, until } from "./processes.js";
import { failureOf, Scene } from "./scene.js";

const server = await standalone();
const echoOf = (queue: Queue) => queue.job("echo", ({ n }: { n: number | string }) => n);

describe("sending", { concurrency: 4 }, () => {
  it("shares requests among sends, statuses, acks and waits", async (t) => {
    const scene = await Scene.open(t, server);
    const echo = echoOf(scene.queue);
    const runs = await Promise.all(range(1100).map((n) => echo.send({ n })));
    assert.equal(scene.requests("/batch").length, 2);
    await Promise.all(runs.slice(0, 100).map((run) => run.status()));
    assert.equal(scene.requests("/status").length, 1);
    scene.work({ concurrency: 100 });
    assert.deepEqual(await Promise.all(runs.map((run) => run.result())), range(1100));
    for (const call of ["/receive", "/ack", "/status"]) {
      assert(scene.requests(call).length < 550, call);
    }
  });

  it("says why a result does not come", async (t) => {
    const scene = await Scene.open(t, server);
    const result = (await echoOf(scene.queue).send({ n: 1 })).result();
    await until(() => scene.warnings.join().includes("has no worker"));
    await scene.queue.drain();
    assert.equal(await result, 1);
  });

  it("fails only the invalid calls of a batch", async (t) => {
    const { queue } = await Scene.open(t, server);
    const echo = echoOf(queue);
    await Promise.all([
      echo.send({ n: 1 }),
      assert.rejects(echo.send({ n: 2 }, { delayMs: 1, runAt: new Date() }), Rejected),
      assert.rejects(echo.send({ n: NaN }), /JSON cannot store/),
      assert.rejects(echo.send({ n: 3 }, { delayMs: NaN }), /finite/),
      assert.rejects(echo.send({ n: 3 }, { delay: 5 } as object), /no option delay/),
      assert.rejects(echo.send({ n: 3 }, { id: "" }), /id must have/),
      echo.send({ n: "half a pair: \ud83d" }),
      assert.rejects(echo.send({ n: "x".repeat(4 << 20) }), {
        code: "MESSAGE_BODY_TOO_LARGE",
        message: /4194304 bytes; .*maxMessageSize/,
      }),
    ]);
    assert.equal(await queue.drain(), 2);
  });

  it("explains the mistakes that no compiler has caught", async (t) => {
    const { queue, endpoint } = await Scene.open(t, server);
    const echo = echoOf(queue);
    const send = (options: object) => echo.send({ n: 1 }, options);
    assert.throws(() => new Queue(undefined as never), /invalid queue name undefined/);
    assert.throws(() => new Queue("a", { client: { endpoint } as never }), /use new Client/);
    assert.throws(() => new Client(endpoint as never), /as in { endpoint/);
    assert.throws(() => queue.job(undefined as never), /name is missing/);
    assert.throws(() => new Job().gather([] as never, undefined as never), /name is missing/);
    await assert.rejects(send({ jobId: "a" }), /no option jobId; the options are: id,/);
    await assert.rejects(send({ priority: 10 }), /from 0 to 9/);
    await assert.rejects(send({ runAt: "2030-01-01" }), /must be a Date/);
    const run = await send({});
    assert.equal(await queue.drain(), 1);
    for (const options of [{ timeout: 100 }, 100, new AbortController().signal]) {
      await assert.rejects(run.result(options as never), /options .* signal/);
      await assert.rejects(run.follow(options as never).next(), /options .* signal/);
    }
  });

  it("applies every option without a switch", async (t) => {
    const scene = await Scene.open(t, server);
    const seen: unknown[] = [];
    const note = scene.queue.job("note", ({ n }: { n: number }, job) => seen.push([n, job.tenant]));
    const unique = await note.send({ n: 1 }, { priority: 0, uniqueKey: "key" });
    assert.equal((await note.send({ n: 0 }, { uniqueKey: "key" })).id, unique.id);
    await note.send({ n: 2 }, { priority: 9, tenant: "acme", id: "order/ü 7" });
    const late = await note.send({ n: 0 }, { runAt: new Date(Date.now() + 360 * 86_400_000) });
    const expired = await note.send({ n: 0 }, { expireAt: new Date(Date.now() - 1000) });
    scene.work();
    await unique.result();
    assert.equal((await failureOf(expired)).state, "expired");
    const repeat = await note.send({ n: 0 }, { id: "order/ü 7" });
    assert.equal(await repeat.result(), 1);
    assert.deepEqual(seen, [
      [2, "acme"],
      [1, undefined],
    ]);
    assert.equal((await late.status()).state, "scheduled");
    assert.deepEqual(
      [await late.cancel(), await late.cancel(), await repeat.cancel()],
      [true, false, false],
    );
  });

  it("names the id of a send that may be stored", async (t) => {
    const scene = await Scene.open(t, server);
    scene.loses = ({ path }) => path.endsWith("/batch");
    const client = new Client({ endpoint: scene.endpoint, timeoutMs: 0 });
    const error = await echoOf(scene.sameQueue({ client }))
      .send({ n: 1 })
      .then(() => "", String);
    assert.match(error, new RegExp(`may be stored.* id ${scene.sentIds("")[0]}`));
  });

  it("keeps the order of a key through repeated sends", async (t) => {
    const scene = await Scene.open(t, server, { ordered: true });
    const seen: number[] = [];
    const note = scene.queue.job("note", ({ n }: { n: number }) => seen.push(n));
    scene.refuses = ({ body }) => body.includes(":0}");
    const sends = [note.send({ n: 0 }, { orderKey: "key" })];
    for (const n of [1, 2, 3, 4]) {
      await until(() => scene.requests("/batch").length >= n);
      sends.push(note.send({ n }, { orderKey: "key" }));
    }
    scene.refuses = () => false;
    await Promise.all(sends);
    await scene.queue.drain();
    assert.deepEqual(seen, range(5));
  });

  it("gives up after the timeout, and says what to do", async (t) => {
    const scene = await Scene.open(t, server);
    scene.loses = () => true;
    const client = new Client({ endpoint: scene.endpoint, timeoutMs: 200, logger: scene.logger });
    const echo = echoOf(scene.sameQueue({ client }));
    await assert.rejects(echo.send({ n: 1 }), { name: "Unavailable", message: /WAYBILL_ENDPOINT/ });
    await assert.rejects(echo.get("id").status(), Unavailable);
    await assert.rejects(echo.get("id").cancel(), Unavailable);
  });

  it("logs settings that differ, and refuses a plain topic", async (t) => {
    const scene = await Scene.open(t, server, { retries: 1 });
    await scene.queue.drain();
    await scene.sameQueue({ retries: 2 }).drain();
    assert.match(scene.warnings.join(), /waybill queue update .* --retries 2/);
    await scene.command("topic", "create", "plain");
    await assert.rejects(echoOf(new Queue("plain", { client: scene.client })).send({ n: 1 }), {
      code: "NOT_A_JOB_QUEUE",
    });
  });

  it("reports an unknown job, also before the queue exists", async (t) => {
    const { queue } = await Scene.open(t, server);
    const run = echoOf(queue).get("unknown");
    for (let round = 0; round < 2; round++) {
      const calls = [run.result(), run.status(), run.cancel(), run.follow().next()];
      await Promise.all(calls.map((call) => assert.rejects(call, JobNotFound)));
      await queue.drain();
    }
  });

  it("merges waits that begin one by one, and ends only the aborted one", async (t) => {
    const scene = await Scene.open(t, server);
    const echo = echoOf(scene.queue);
    const results = [];
    for (const n of range(12)) {
      const run = await echo.send({ n });
      results.push(run.result());
      await assert.rejects(run.result({ signal: AbortSignal.timeout(5) }), {
        name: "TimeoutError",
      });
    }
    await until(() => scene.requests("/status").filter((it) => !it.response.closed).length <= 4);
    await scene.queue.drain();
    assert.deepEqual(await Promise.all(results), range(12));
  });

  it("lets a process exit that has given up its waits, and ignores HTTP_PROXY", async (t) => {
    const [scene, proxy] = [await Scene.open(t, server), await Scene.open(t, server)];
    const script = `
      const run = await queue.job("never").send();
      for await (const { state } of run.follow()) { console.log(state); break; }
      await run.result({ signal: AbortSignal.timeout(100) }).catch((it) => console.log(it.name));`;
    const sender = scene.spawn(script, {
      HTTP_PROXY: `http://${proxy.endpoint}`,
      NODE_USE_ENV_PROXY: 1,
    });
    assert.equal(await sender.succeeds(), "waiting\nTimeoutError\n");
    assert.equal(proxy.requests("").length, 0);
  });

  it("works, waits and follows through a crash of the server", async (t) => {
    const data = newFolder();
    const scene = await Scene.open(t, await standalone({}, data));
    let isDown = false;
    const slow = scene.queue.job("slow", async (_, job) => {
      job.progress(0.5, "half");
      await until(() => isDown);
      await job.save("during the outage");
      return "done";
    });
    scene.work();
    const run = await slow.send();
    const results = [run.result()];
    let last;
    for await (last of run.follow()) {
      if (isDown || last.progress !== 0.5 || last.progressText !== "half") continue;
      scene.refuses = () => true;
      await scene.server.process.kill();
      isDown = true;
      results.push(slow.send().then((next) => next.result()));
      await sleep(200);
      scene.server = await standalone({}, data);
      scene.refuses = () => false;
    }
    assert.equal(last?.state, "succeeded");
    assert.deepEqual(await Promise.all(results), ["done", "done"]);
  });

  it("creates its queue again at a server with an empty store", async (t) => {
    const scene = await Scene.open(t, await standalone());
    const sender = echoOf(scene.sameQueue());
    echoOf(scene.queue);
    scene.work();
    assert.equal(await (await sender.send({ n: 1 })).result(), 1);
    const former = scene.server;
    const streams = scene.requests("/sessions").length;
    // The worker's stream is the first call that reaches the new server.
    scene.refuses = ({ path }) => !path.endsWith("/sessions");
    scene.server = server;
    await former.process.kill();
    await until(() =>
      scene
        .requests("/sessions")
        .slice(streams)
        .some((it) => it.response.headersSent),
    );
    scene.refuses = () => false;
    assert.equal(await (await sender.send({ n: 2 })).result(), 2);
  });

  it("keeps namespaces apart", async (t) => {
    const scene = await Scene.open(t, server);
    const queue = scene.sameQueue({
      client: new Client({ endpoint: scene.endpoint, namespace: "blue" }),
    });
    const run = await echoOf(queue).send({ n: 1 });
    assert.equal(await scene.queue.drain(), 0);
    scene.work({}, queue);
    assert.equal(await run.result(), 1);
  });

  it("takes the namespace of its pod's queue", async (t) => {
    const scene = await Scene.open(t, server);
    const connect = (namespace?: string) =>
      scene.sameQueue({ client: new Client({ endpoint: scene.endpoint, namespace }) });
    const trial = await echoOf(connect("staging")).send({ n: 1 });
    await echoOf(connect()).send({ n: 2 });
    // The tests beside this one share the variables of this process.
    const variables = { WAYBILL_QUEUE: "staging%another", WAYBILL_NAMESPACE: "" };
    const script = `queue.job("echo", ({ n }) => n); console.log(String(await queue.drain()));`;
    assert.equal(await scene.spawn(script, variables).succeeds(), "1\n");
    assert.equal(await trial.result(), 1);
    assert.equal((await scene.queue.counts()).waiting, 1);
  });

  it("verifies TLS, and has only its user's permissions", async (t) => {
    const [tlsCertPath, tlsKeyPath] = [join(newFolder(), "tls.crt"), join(newFolder(), "tls.key")];
    await new Process("openssl", [
      ..."req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test".split(" "),
      ...["-addext", "subjectAltName=IP:127.0.0.1", "-out", tlsCertPath, "-keyout", tlsKeyPath],
    ]).succeeds();
    const secretKey = "a sécret: of some length";
    const users = [
      {
        accessKey: "worker",
        secretKey,
        permissions: [{ topic: "queue-*", actions: ["PUB", "SUB"] }, { group: "queue-*" }],
      },
      { accessKey: "sender", secretKey, permissions: [{ topic: "queue-*", actions: ["PUB"] }] },
    ];
    const guarded = await standalone({
      tlsCertPath,
      tlsKeyPath,
      authenticationEnabled: true,
      authorizationEnabled: true,
      usersFilePath: configFile({ users }),
    });
    const scene = await Scene.open(t, guarded);
    const { endpoint } = guarded;
    const as = (accessKey: string, options?: ClientOptions) =>
      scene.sameQueue({
        client: new Client({
          endpoint,
          accessKey,
          secretKey,
          tlsCa: tlsCertPath,
          logger: scene.logger,
          ...options,
        }),
      });
    scene.spawn(`queue.job("echo", ({ n }) => n); await queue.work();`, {
      WAYBILL_ENDPOINT: endpoint,
      WAYBILL_TLS_CA: tlsCertPath,
      WAYBILL_ACCESS_KEY: "worker",
      WAYBILL_SECRET_KEY: secretKey,
    });
    assert.equal(await (await echoOf(as("worker")).send({ n: 1 })).result(), 1);
    const hidden = await echoOf(as("sender")).send({ n: 2 });
    await assert.rejects(hidden.result(), { code: "FORBIDDEN", message: /has succeeded/ });
    await assert.rejects(as("sender").work(), { code: "FORBIDDEN" });
    await assert.rejects(as("worker", { secretKey: "wrong" }).work(), { code: "UNAUTHORIZED" });
    await assert.rejects(as("worker", { endpoint: `http://${endpoint}` }).drain(), /an https URL/);
    const untrusted = as("worker", { endpoint: `https://${endpoint}`, tlsCa: "", timeoutMs: 0 });
    await assert.rejects(untrusted.drain(), /self.signed certificate/);
  });
});
