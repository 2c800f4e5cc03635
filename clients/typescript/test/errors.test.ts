import assert from "node:assert/strict";
import { it } from "node:test";
import { Job, Queue } from "waybill-queue";

it("names the field with a BigInt in arguments, a result and a checkpoint", async () => {
  const value = { order: { cents: 1n } };
  const problem = /cents is a BigInt, which JSON cannot store/;
  const price = new Queue("prices").job("price", (args: object): unknown => ({ ...args, value }));
  assert.throws(() => price.call(value), problem);
  await assert.rejects(new Job().gather("all", [price.call({})]), problem);
  assert.throws(() => new Job().save(value), problem);
});
