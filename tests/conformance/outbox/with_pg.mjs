// Sends with `pg`. test_drivers.py prepares the database, and takes signup.mjs from the guide.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { promisify } from "node:util";
import pg from "pg";
import { Client, JobNotFound, Queue } from "waybill-queue";
import { signUp, signups } from "./signup.mjs";

const { DATABASE_URL, PROGRAM } = process.env;
const flush = () => promisify(execFile)(PROGRAM, ["outbox", "relay", DATABASE_URL, "--until-empty"]);
const pool = new pg.Pool({ connectionString: DATABASE_URL });
const transaction = await pool.connect();
const queue = new Queue("pg");
const texts = [];
const note = queue.job("note", ({ text }, job) => (texts.push(text), job.metadata));
const send = (text, options) => note.send({ text }, { transaction, ...options });
await Promise.all([queue.drain(), signups.drain()]);

await transaction.query("begin");
const undone = await send("rolled back");
await transaction.query("rollback");
await transaction.query("begin");
const run = await send("before", { metadata: { user: "ada" } });
await transaction.query("savepoint inner_part");
await send("savepoint");
await transaction.query("rollback to inner_part");
const own = await send("later", { id: "own" });
const doomed = await send("cancelled", { delayMs: 3_600_000 });
await transaction.query("commit");
const welcomed = await signUp(pool, "ada");

const waits = Promise.all([note.get(run.id).result(), own.result(), welcomed.result()]);
const cancel = doomed.cancel();
await assert.rejects(run.result({ signal: AbortSignal.timeout(100) }), { name: "TimeoutError" });
await flush();
await Promise.all([queue.drain(), signups.drain()]);
assert.deepEqual(texts.sort(), ["before", "later"]);
assert.deepEqual(await waits, [{ user: "ada" }, {}, "welcome, ada"]);
assert.deepEqual([await cancel, (await doomed.status()).state], [true, "cancelled"]);

const hasty = new Queue("pg", { client: new Client({ timeoutMs: 200 }) }).job("note", () => {});
await assert.rejects(hasty.get(undone.id).cancel(), JobNotFound);
await assert.rejects(hasty.get(undone.id).redrive(), /waybill outbox rejected/);
const foreign = await queue.job("other", () => {}).send({}, { id: "taken", delayMs: 3_600_000 });
const clashing = await send("clash", { id: "taken" });
for (const method of ["status", "cancel", "retry", "redrive", "result"]) {
  await assert.rejects(clashing[method](), { name: "Rejected", code: "KEY_CONFLICT" });
}
assert.equal((await foreign.status()).state, "scheduled");
await assert.rejects((await send("keyed", { uniqueKey: "k" })).result(), /has no id/);
// TypeORM and pg-promise return the bare rows.
const query = async (...statement) => (await transaction.query(...statement)).rows;
for (const other of [pool, { query, $pool: pool }, { query, getRepository() {} }]) {
  await assert.rejects(send("outside", { transaction: other }), /no pool/);
}
const manager = { query, getRepository() {}, queryRunner: {} };
assert.equal((await send("bare", { transaction: manager, id: "bare" })).id, "bare");
await assert.rejects(send("never", { priority: 1, orderKey: "a" }), { code: "22023" });
assert.throws(() => note.call({}, { transaction }), /leave out transaction/);
transaction.release();
await pool.end();
