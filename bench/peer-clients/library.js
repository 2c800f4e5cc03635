// One Node process for bench/libraries, which passes a JSON object. It prints a line after the
// warm-up, and at the end its figure and the id of its last job. It then waits to be killed.
'use strict';
const assert = require('node:assert/strict');
const { setTimeout: sleep } = require('node:timers/promises');

const { system, queue, action, count, warm, at_once: concurrency, last } =
  JSON.parse(process.argv[2]);
const body = 'x'.repeat(1024);

const systems = {
  waybill() {
    const jobs = new (require('../../clients/typescript/dist/index.cjs').Queue)(queue);
    const measure = jobs.job('measure');
    return {
      send: () => measure.send({ body }),
      result: run => run.result(),
      stored: id => measure.get(id).result(),
      work(handler) {
        measure.handle(handler);
        jobs.work({ concurrency });
      },
    };
  },
  async bullmq() {
    const { Queue, QueueEvents, Worker } = require('bullmq');
    const [host, port] = process.env.WAYBILL_ENDPOINT.split(':');
    const connection = { host, port: Number(port) };
    const jobs = new Queue(queue, { connection });
    // Listening costs time, so only the action that needs the events does it.
    const events = action === 'result' && new QueueEvents(queue, { connection, lastEventId: '0' });
    if (events) await events.waitUntilReady();
    return {
      send: () => jobs.add('measure', { body }),
      result: job => job.waitUntilFinished(events),
      async stored(id) {
        for (;;) {
          const job = await jobs.getJob(id);
          if (job.finishedOn) return job.returnvalue;
        }
      },
      work: handler => new Worker(queue, async job => handler(job.data), { connection, concurrency }),
    };
  },
};

// Ends the warm-up. Returns a function for the rate since then.
function begin() {
  console.log('begun');
  const began = performance.now();
  return () => count / (performance.now() - began) * 1000;
}

const actions = {
  async send({ send }) {
    let id;
    const sendAll = left => Promise.all(Array.from({ length: concurrency }, async () => {
      while (left-- > 0) ({ id } = await send());
    }));
    await sendAll(warm);
    const rate = begin();
    await sendAll(count);
    return [rate(), id];
  },
  async work({ work, stored }) {
    let begun = 0, rate;
    await new Promise(done => work(data => {
      if (++begun === warm) rate = begin();
      if (begun === warm + count) done();
      return data.body.length;
    }));
    assert.equal(await stored(last), body.length);
    return [rate(), last];
  },
  async result({ send, work, result }) {
    const times = [];
    work(data => data.body.length);
    for (let number = -warm; number < count; number++) {
      if (number === 0) begin();
      const began = performance.now();
      assert.equal(await result(await send()), body.length);
      if (number >= 0) times.push(performance.now() - began);
    }
    return [times.sort((a, b) => a - b)[count >> 1], last];
  },
};

(async () => {
  console.log(JSON.stringify(await actions[action](await systems[system]())));
  await sleep(60_000);
  process.exit();
})();
