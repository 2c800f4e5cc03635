// The package as an application gets it: the guide, the example, bundles and the fixture.
import assert from "node:assert/strict";
import { cpSync, mkdirSync, readdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { basename, join } from "node:path";
import { describe, it } from "node:test";
import { build } from "esbuild";
import { Client, JobNotFound, Queue } from "waybill-queue";
import { startServer } from "waybill-queue/testing";
import {
  newFolder,
  node,
  PACKAGE,
  PROGRAMS,
  ROOT,
  standalone,
  until,
  WAYBILL,
} from "./processes.js";
import { Scene } from "./scene.js";

const server = await standalone();

/** The guide's recipes import from these. */
const RECIPE_PACKAGES = ["@electric-sql", "@sentry", "pg", "pino"];

function install(files: Record<string, string>): string {
  const folder = newFolder();
  for (const name of ["dist", "package.json"]) {
    cpSync(join(PACKAGE, name), join(folder, "node_modules/waybill-queue", name), {
      recursive: true,
    });
  }
  for (const name of ["@types", "zod", ...RECIPE_PACKAGES]) {
    symlinkSync(join(PACKAGE, "node_modules", name), join(folder, "node_modules", name));
  }
  writeFileSync(join(folder, "package.json"), '{"type": "module"}');
  for (const [name, text] of Object.entries(files)) writeFileSync(join(folder, name), text);
  return folder;
}

/** A first comment names a module, and a module whose name ends in "worker" is started. */
const BLOCK = /^```ts\n(?:\/\/ (\S+)\n)?(.*?)^```/gms;

const FIRST_JOB = `
  import { Queue } from "waybill-queue";
  import { startServer } from "waybill-queue/testing";
  const queue = new Queue("first");
  const double = queue.job("double", ({ n }: { n: number }) => 2 * n);
  void startServer().then(async () => {
    const controller = new AbortController();
    void queue.work({ signal: controller.signal });
    console.log(await (await double.send({ n: 21 })).result()); // 42
    controller.abort();
  });`;

const SERVICE_CALLER = `
  import { clip, film } from "./service.ts";
  const long = await clip.send({ steps: 10_000 });
  for await (const { progress } of long.follow()) if (progress) await long.cancel();
  console.log((await long.status()).state); // cancelled
  console.log(await (await film.send({ parts: 3 })).result()); // 3`;

const CAUGHT_SQL_ERROR = `
  const careless = ledger.job("careless", async ({ saves }, job) => {
    await session.getStore().exec("select 1 / 0").catch(() => {});
    if (saves) await job.save(1).then(() => console.log("saved"));
  });
  const runs = [await careless.send({ saves: true }), await careless.send({ saves: false })];
  await ledger.drain();
  for (const run of runs) console.log((await run.status()).state);
  await database.close();`;

describe("the package", { concurrency: 2 }, () => {
  it("compiles and runs the guide and the example", async (t) => {
    const scene = await Scene.open(t, server);
    const service = readFileSync(join(ROOT, "examples/service/service.ts"), "utf8");
    assert(service.trim().split("\n").length <= 22, "the same service takes 22 lines with BullMQ");
    const modules: Record<string, string> = { "service.ts": service };
    const scripts: Record<string, string> = { "first.cts": FIRST_JOB, "caller.ts": SERVICE_CALLER };
    const guide = readdirSync(join(ROOT, "docs/guide")).map((page) => `guide/${page}`);
    for (const page of [...guide, "typescript.md"]) {
      const text = readFileSync(join(ROOT, "docs", page), "utf8");
      for (const { 1: name, 2: code = "", index } of text.matchAll(BLOCK)) {
        (name ? modules : scripts)[name ?? `${basename(page, ".md")}-${index}.ts`] = code;
      }
    }
    const files = { ...modules, ...scripts };
    const folder = install(files);
    const start = (...args: string[]) => node(args, { WAYBILL_ENDPOINT: scene.endpoint }, folder);
    const options =
      "--strict --exactOptionalPropertyTypes --declaration --skipLibCheck --module node16";
    const target = "--target es2022 --lib es2022 --types node --rewriteRelativeImportExtensions";
    await start(
      join(PACKAGE, "node_modules/typescript/bin/tsc"),
      ...`${options} ${target}`.split(" "),
      ...Object.keys(files),
    ).succeeds();

    const workers = readdirSync(folder)
      .filter((name) => name.endsWith("worker.ts"))
      .map((name) => start(name))
      .concat(start("service.ts", "work"));
    for (const [name, code] of Object.entries(scripts)) {
      // Node runs a module as it is, but only a compiler turns `import` into `require`.
      const script = name.replace(/\.cts$/, ".cjs");
      const output = await start("--no-require-module", script).succeeds();
      const expected = [...code.matchAll(/console\.log.*; \/\/ (.*)/g)].map((match) => match[1]);
      if (expected.length > 0) assert.deepEqual(output.trim().split("\n"), expected);
    }
    for (const name of ["report", "clip"]) {
      const isListed = ({ body }: { body: string }) => body.includes(`"name":"${name}"`);
      await until(() => scene.requests("/schedules").some(isListed));
    }
    await Promise.all(workers.map((worker) => worker.stop()));
  });

  for (const [format, name] of [
    ["esm", "bundle.mjs"],
    ["cjs", "bundle.cjs"],
  ] as const) {
    it(`runs from a minified ${name} alone, with the server on the PATH`, async () => {
      const entryPoints = [join(install({ "first.ts": FIRST_JOB }), "first.ts")];
      const folder = newFolder();
      const outfile = join(folder, name);
      await build({ entryPoints, outfile, format, bundle: true, minify: true, platform: "node" });
      const variables = { WAYBILL_SERVER_BINARY: "", PATH: `${PROGRAMS}:${process.env.PATH}` };
      assert.equal(await node([name], variables, folder).succeeds(), "42\n");
    });
  }

  it("starts child processes from a bundle", async (t) => {
    const scene = await Scene.open(t, server);
    const run = await scene.queue.job("parent").send();
    const code = `import { Queue } from "waybill-queue";
      const queue = new Queue("${scene.name}");
      queue.job("parent", () => process.ppid);
      void queue.work({ processes: 1, maxJobs: 1 });`;
    const entryPoints = [join(install({ "worker.ts": code }), "worker.ts")];
    const folder = newFolder();
    const outfile = join(folder, "bundle.cjs");
    await build({ entryPoints, outfile, bundle: true, minify: true, platform: "node" });
    const worker = scene.start(folder, ["bundle.cjs"]);
    await worker.succeeds();
    assert.equal(await run.result(), worker.child.pid);
  });

  it("has a database hook in its guide that fails after a caught SQL error", async (t) => {
    const scene = await Scene.open(t, server);
    const page = readFileSync(join(ROOT, "docs/guide/hooks.md"), "utf8");
    const blocks = Array.from(page.matchAll(BLOCK), (block) => block[2] ?? "");
    const recipe = blocks.find((code) => code.includes("beforeSave")) ?? "";
    const hook = recipe.slice(0, recipe.indexOf("const book ="));
    const script = hook.replace('"ledger"', `"${scene.name}", { retries: 0 }`) + CAUGHT_SQL_ERROR;
    const folder = install({ "careless.ts": script });
    assert.equal(await scene.start(folder, ["careless.ts"]).succeeds(), "failed\nfailed\n");
  });

  it("exports the guide's names, and the same classes to import and require", async () => {
    const script = `import("waybill-queue").then((it) =>
      console.log(it.Fail === require("waybill-queue").Fail, ...Object.keys(it)))`;
    const names = "Client Fail Job JobFailed JobNotFound Queue Rejected RetryAfter Snooze Stopped";
    assert.equal(
      await node(["-e", script]).succeeds(),
      `true ${names} Unavailable WaybillError work\n`,
    );
  });
});

describe("the fixture", () => {
  it("gives each test an empty server, whatever endpoint the application names", async (t) => {
    const scene = await Scene.open(t, server);
    const queue = new Queue("fixture", { client: new Client({ endpoint: scene.endpoint }) });
    const one = queue.job("one", () => 1);
    for (let round = 0; round < 2; round++) {
      await using fixture = await startServer();
      assert.equal(process.env.WAYBILL_ENDPOINT, fixture.endpoint);
      await assert.rejects(startServer(), /stop that one first/);
      await assert.rejects(one.get("id").status(), JobNotFound);
      await one.send(undefined, { id: "id" });
      assert.equal(await queue.drain(), 1);
    }
    assert.deepEqual([scene.requests("").length, process.env.WAYBILL_ENDPOINT], [0, undefined]);
  });

  const START = `require("waybill-queue/testing").startServer().then(() => {
    console.log("started");
    process.stdin.resume();
  })`;

  it("finds waybill-server, and leaves nothing after its parent is killed", async () => {
    const [folder, temporary] = [install({}), newFolder()];
    mkdirSync(join(folder, "node_modules/waybill-server"));
    writeFileSync(
      join(folder, "node_modules/waybill-server/index.js"),
      `exports.path = ${JSON.stringify(WAYBILL)}`,
    );
    const parent = node(["-e", START], { WAYBILL_SERVER_BINARY: "", TMPDIR: temporary }, folder);
    await parent.prints("started");
    assert.equal(readdirSync(temporary).length, 1);
    await parent.kill();
    // The folder is removed only after the server has exited.
    await until(() => readdirSync(temporary).length === 0);
  });

  it("says what to install", async () => {
    const parent = node(["-e", START], { WAYBILL_SERVER_BINARY: join(newFolder(), "missing") });
    await assert.rejects(parent.succeeds(), /install the package waybill-server.*\n.*missing/);
  });
});
