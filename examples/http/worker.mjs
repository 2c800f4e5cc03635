// A worker that polls. A timer extends each lease, so a job must not block the event loop for long.
import { hostname } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import { call, receive, run } from './jobs.mjs';

const lease = { invisibleMs: 30_000 };

async function keepLease(job, stop) {
  while (await sleep(5000, true, { signal: stop.signal }).catch(() => false)) {
    if (!(await call(`leases/${job.receiptHandle}/extend`, lease, stop.signal))) stop.abort();
  }
}

for await (const job of receive({ worker: process.env.WORKER_NAME ?? hostname(), ...lease })) {
  const stop = new AbortController();
  keepLease(job, stop);
  await run(job, stop.signal);
  stop.abort();
}
