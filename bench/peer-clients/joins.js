// One Node process for bench/joins, which passes a JSON object. It prints a line after the warm-up,
// and at the end its figure and the starts of each parent. It then waits to be killed.
'use strict';
const assert = require('node:assert/strict');
const { setTimeout: sleep } = require('node:timers/promises');

const { system, queue, action, count, warm, at_once: concurrency, joins, work_ms: workMs } =
  JSON.parse(process.argv[2]);
const CHILDREN = [0, 1, 2, 3];
let starts = 0;

const child = async () => (workMs && await sleep(workMs), 1);
const sum = numbers => numbers.reduce((total, number) => total + number, 0);

// Each returns a function that sends a parent, and has the sum of all its children's results.
const systems = {
  waybill() {
    const { Queue } = require('../../clients/typescript/dist/index.cjs');
    const jobs = new Queue(queue);
    // Nobody works on the children of the parents that are to wait.
    const part = (action === 'wait' ? new Queue(`${queue}-idle`) : jobs).job('part', child);
    const whole = jobs.job('whole', async (_, job) => {
      starts++;
      let total = 0;
      for (let step = 0; step < joins; step++) {
        total += sum(await job.gather(`step-${step}`, CHILDREN.map(() => part.call())));
      }
      return total;
    });
    jobs.work({ concurrency });
    return { jobs, send: () => whole.send(), run: async () => (await whole.send()).result() };
  },
  async bullmq() {
    const { Queue, QueueEvents, WaitingChildrenError, Worker } = require('bullmq');
    const [host, port] = process.env.WAYBILL_ENDPOINT.split(':');
    const connection = { host, port: Number(port) };
    const jobs = new Queue(queue, { connection });
    const events = new QueueEvents(queue, { connection, lastEventId: '0' });
    await events.waitUntilReady();
    new Worker(queue, async (job, token) => {
      if (job.name === 'part') return child();
      starts++;
      const opts = { parent: { id: job.id, queue: job.queueQualifiedName } };
      for (let { step } = job.data; step < joins;) {
        await jobs.addBulk(CHILDREN.map(() => ({ name: 'part', data: {}, opts })));
        await job.updateData({ step: ++step });
        if (await job.moveToWaitingChildren(token)) throw new WaitingChildrenError();
      }
      return sum(Object.values(await job.getChildrenValues()));
    }, { connection, concurrency });
    return { run: async () => (await jobs.add('whole', { step: 0 })).waitUntilFinished(events) };
  },
};

const actions = {
  async flow({ run }) {
    const times = [];
    for (let number = -warm; number < count; number++) {
      if (number === 0) console.log('begun');
      const began = performance.now();
      assert.equal(await run(), joins * CHILDREN.length);
      if (number >= 0) times.push(performance.now() - began);
    }
    return [times.sort((a, b) => a - b)[count >> 1], starts / (warm + count)];
  },
  async wait({ jobs, send }) {
    console.log('begun');
    await Promise.all(Array.from({ length: count }, send));
    while ((await jobs.counts()).retrying < count) await sleep(200);
    return [count, starts / count];
  },
};

(async () => {
  console.log(JSON.stringify(await actions[action](await systems[system]())));
  await sleep(60_000);
  process.exit();
})();
