// Nothing changes or fails in silence: values, errors, rollouts, reloads and fake timers.
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { connect, type LookupFunction } from "node:net";
import { join } from "node:path";
import { describe, it } from "node:test";
import { pathToFileURL } from "node:url";
import { runInNewContext } from "node:vm";
import { Fail, Job, RetryAfter, Snooze } from "waybill-queue";
import { z } from "zod";
import { newFolder, standalone, until } from "./processes.js";
import { failureOf, reaches, Scene } from "./scene.js";

const server = await standalone();
const ID = "1234567890123456789";

describe("a value", { concurrency: 4 }, () => {
  it("keeps every digit of an integer, in arguments, results and checkpoints", async (t) => {
    const scene = await Scene.open(t, server);
    let seen: unknown;
    const note = scene.queue.job(
      "note",
      (args: object, job) => void (seen = [args, job.checkpoint]),
    );
    const body = `{"ids":[${ID},-${ID},1152921504606847000],"text":"\\"${ID}","real":0.${ID}}`;
    const expected = {
      ids: [BigInt(ID), -BigInt(ID), 2 ** 60],
      text: `"${ID}`,
      real: Number(`0.${ID}`),
    };
    const answer = async (verb: string, report: object) => {
      type Received = { messages: [{ receiptHandle: string }] };
      const [{ receiptHandle }] = (await scene.act<Received>("receive", {})).messages;
      await scene.call(`leases/${receiptHandle}/${verb}`, report);
    };
    const answered = note.get(await scene.sendRaw({ tag: "note", body }));
    await answer("ack", { result: body });
    assert.deepEqual(await answered.result(), expected);

    await scene.sendRaw({ tag: "note", body });
    await answer("nack", { count: false, delayMs: 0, checkpoint: ID });
    // A worker without the function stores the checkpoint again, inside its envelope.
    await until(() => scene.sameQueue().drain());
    await scene.act("retry");
    await scene.queue.drain();
    assert.deepEqual(seen, [expected, BigInt(ID)]);
  });

  it("is refused if it would not arrive as it is", async (t) => {
    const { queue } = await Scene.open(t, server);
    class Account {
      #cents = 17;
      get cents() {
        return this.#cents;
      }
    }
    class Rows extends Array {}
    const values: unknown[] = [
      ...[new Uint8Array(1), new Blob(["x"]), new Response("x"), new URLSearchParams("a")],
      ...[new Headers(), new WeakMap(), new Set().values(), new Account(), new Rows()],
      ...[new Date(0), new Date(NaN), new URL("http://127.0.0.1"), Buffer.from("x")],
    ];
    const give = queue.job("give", ({ index }: { index: number }) => values[index]);
    const take = queue.job<{ value: unknown }>("take");
    for (const [index, value] of values.entries()) {
      assert.throws(() => take.call({ value }), /value is of the class .*cannot store/);
      assert.throws(() => new Job().save(value), /of the class/);
      await assert.rejects(give.invoke({ index }), /result cannot be stored.*of the class/);
    }
    assert.throws(() => take.call({ value: [1, undefined] }), /1 is undefined in an array/);
  });

  it("arrives as its own toJSON(), and may come from another realm", async (t) => {
    const { queue } = await Scene.open(t, server);
    class Money {
      toJSON = () => "17 EUR";
    }
    const echo = queue.job("echo", (args: Record<string, unknown>) => args);
    const args = { price: new Money(), foreign: runInNewContext("({ list: [1] })") as unknown };
    assert.deepEqual(await echo.invoke(args), { price: "17 EUR", foreign: { list: [1] } });
  });
});

describe("an error", { concurrency: 4 }, () => {
  it("keeps its code, its cause and its members, and a list shows the root", async (t) => {
    const scene = await Scene.open(t, server, { retries: 0 });
    const lookup: LookupFunction = (_name, _options, answer) =>
      answer(null, [
        { address: "127.0.0.1", family: 4 },
        { address: "127.0.0.2", family: 4 },
      ]);
    const gone = await standalone();
    await gone.process.kill();
    const port = Number(gone.endpoint.split(":")[1]);
    const circle = new AggregateError([], "circle");
    circle.errors.push(circle);
    const faults: [RegExp, () => Promise<unknown>][] = [
      [
        /^AggregateError: \n.*ECONNREFUSED 127.0.0.1.*Caused by .*127.0.0.2/s,
        () =>
          new Promise((_, reject) =>
            connect({ host: "both", port, autoSelectFamily: true, lookup }).on("error", reject),
          ),
      ],
      [/^TypeError: fetch failed\n.*ECONNREFUSED/, () => fetch(`http://${gone.endpoint}`)],
      [
        /^Error: late\nCode: 57014/,
        () => Promise.reject(Object.assign(new Error("late"), { code: "57014" })),
      ],
      [
        /^declined\nCaused by Error: funds/,
        () => Promise.reject(new Fail("declined", { cause: new Error("funds") })),
      ],
      [/^AggregateError: circle/, () => Promise.reject(circle)],
    ];
    const fail = scene.queue.job("fail", ({ index }: { index: number }) => faults[index]?.[1]());
    for (const [index, [text]] of faults.entries()) {
      const run = await fail.send({ index });
      await scene.queue.drain();
      assert.match((await failureOf(run)).error ?? "", text);
    }
    const list = await scene.command("job", "list", "--queue", scene.name, "--state", "failed");
    assert.equal(list.match(/ECONNREFUSED/g)?.length, 2, list);
  });

  it("keeps its meaning in an AggregateError, unless an ordinary error is beside it", async (t) => {
    const scene = await Scene.open(t, server, { retryDelayMs: 600_000 });
    const cases: [Error[], object][] = [
      [[new Snooze(70_000), new Snooze(80_000)], { count: false, delayMs: 80_000 }],
      [[new Snooze(80_000), new RetryAfter(70_000)], { delayMs: 70_000 }],
      [[new RetryAfter(70_000), new AggregateError([new Fail("no")])], { retry: false }],
      [[new Fail("no"), new Error("down")], { retry: true }],
      [[], { retry: true }],
    ];
    const race = scene.queue.job("race", ({ index }: { index: number }) =>
      Promise.any(cases[index]?.[0].map((error) => Promise.reject(error)) ?? []),
    );
    for (const [index, [, expected]] of cases.entries()) {
      await race.send({ index });
      await scene.queue.drain();
      const body = scene.requests("/nack").at(-1)?.body ?? "";
      const [report] = (JSON.parse(body) as { entries: [Record<string, unknown>] }).entries;
      delete report.receiptHandle;
      delete report.error;
      assert.deepEqual(report, expected);
    }
  });
});

describe("a rollout", { concurrency: 4 }, () => {
  const Old = z.object({ user: z.number() });

  it("leaves a job with a new argument to a newer worker", async (t) => {
    const scene = await Scene.open(t, server);
    scene.queue.job("erase", Old, () => "old");
    const newer = scene.sameQueue();
    const erase = newer.job("erase", Old.extend({ dry: z.boolean() }), (_, job) => job.attempt);
    const stop = scene.work();
    const first = await erase.send({ user: 1, dry: true });
    await reaches(first, "snoozed");
    assert.match((await first.status()).error ?? "", /knows all arguments.*dry/);
    await stop();
    await scene.act("retry");
    await newer.drain();
    assert.equal(await first.result(), 1);
    assert.match(scene.requests("/nack")[0]?.body ?? "", /"unknown":true/);
  });

  it("fails at once in a test, and if the job itself passes the argument", async (t) => {
    const scene = await Scene.open(t, server);
    const erase = scene.queue.job("erase", Old.strict(), () => 1);
    const args = { user: 1, dry: true };
    const drained = await erase.send(args);
    await scene.queue.drain();
    assert.equal((await drained.status()).state, "failed");
    const outer = await scene.queue.job("outer", () => erase.invoke(args)).send();
    scene.work();
    assert.match((await failureOf(outer)).error ?? "", /^invalid arguments of erase/);
  });

  it("finds a field that a schema drops, but none that it renames or keeps", async (t) => {
    const scene = await Scene.open(t, server);
    const Order = z.object({
      items: z.array(z.object({ id: z.number() })),
      buyer: z.object({ name: z.unknown() }).transform(({ name }) => ({ title: name })),
      notes: z.looseObject({}),
    });
    const ship = scene.queue.job("ship", Order, ({ buyer }) => buyer.title);
    const order = { items: [{ id: 1 }], buyer: { name: "Ada" }, notes: { a: 1 } };
    assert.equal(await ship.invoke(order), "Ada");
    const items = [{ id: 1 }, { id: 2, gift: true }];
    await assert.rejects(ship.invoke({ ...order, items }), /its schema lacks items.1.gift/);
  });
});

describe("a second definition of a name", { concurrency: 4 }, () => {
  const DEFINE = `const define = (value) => {
    const greet = queue.job("greet", () => value);
    queue.schedule("0 0 * * *", greet.call());
    return greet;
  };`;

  for (const [mode, expected] of [
    ["development", "refused\nnew\n"],
    ["production", "refused\nrefused\n"],
  ]) {
    it(`counts as a reload only later, and in development: ${mode}`, async (t) => {
      const scene = await Scene.open(t, server);
      const script = `${DEFINE}
        const greet = define("old");
        try { define("twin"); } catch { console.log("refused"); }
        const run = await greet.send();
        try { define("new"); } catch { console.log("refused"); process.exit(); }
        await queue.drain();
        console.log(await run.result());`;
      assert.equal(await scene.spawn(script, { NODE_ENV: mode }).succeeds(), expected);
    });
  }

  it("replaces that of the same module under another URL, but not of another", async (t) => {
    const scene = await Scene.open(t, server);
    const folder = newFolder();
    const load = async (name: string, query: string) => {
      writeFileSync(join(folder, name), `globalThis.reloaded.job("greet", () => "${query}");`);
      await import(`${pathToFileURL(join(folder, name)).href}${query}`);
    };
    Object.assign(globalThis, { reloaded: scene.queue });
    await load("jobs.mjs", "");
    await load("jobs.mjs", "?v=2");
    await assert.rejects(load("other.mjs", "?v=3"), /two jobs named greet/);
    const run = await scene.sameQueue().job("greet").send();
    await scene.queue.drain();
    assert.equal(await run.result(), "?v=2");
  });
});

it("sends, drains and works under fake timers, also through a lost response", async (t) => {
  const scene = await Scene.open(t, server);
  scene.loses = ({ path }) => path.endsWith("/batch") && scene.requests("/batch").length === 1;
  const script = `
    const { mock } = await import("node:test");
    mock.timers.enable();
    globalThis.queueMicrotask = () => {};
    const greet = queue.job("greet", () => "Hello");
    const drained = await greet.send();
    await queue.drain();
    const controller = new AbortController();
    const working = queue.work({ signal: controller.signal });
    console.log(await drained.result(), await (await greet.send()).result());
    controller.abort();
    await working;`;
  const tester = scene.spawn(script);
  await tester.prints("Hello Hello");
  await tester.succeeds();
});
