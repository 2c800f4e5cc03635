// What worker.mjs and session_worker.mjs share: the job, the calls, and the loop that receives.
import { randomUUID } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';

export const api = `http://${process.env.ROCKETMQ_ENDPOINTS ?? '127.0.0.1:8081'}/v1`;
export const [topic, group] = ['greetings', 'greeters'];

// Your work. The signal aborts when the job is cancelled, has timed out, or runs elsewhere.
async function greet(job, signal) {
  await sleep(1000 * (job.properties?.seconds ?? 0), null, { signal });
  return `hello ${job.body}`;
}

// Repeats a call through an outage. Returns null if the lease is lost, or `until` ends that.
export async function call(path, fields, until, method = 'POST') {
  for (;;) {
    const request = { method, body: JSON.stringify(fields), signal: AbortSignal.timeout(15_000) };
    const [status, text] = await fetch(`${api}/${path}`, request)
      .then(async response => [response.status, await response.text()])
      .catch(error => [503, error.cause?.message ?? error.message]);
    if (status === 200) return JSON.parse(text);
    if (status === 409 || until?.aborted) return null;
    if (![408, 429, 500, 502, 503, 504].includes(status)) throw new Error(text);
    console.error(`${text}, retrying`);
    await sleep(500);
  }
}

// Runs a job, and reports its outcome.
export function run(job, signal) {
  const lease = `leases/${job.receiptHandle}`;
  return greet(job, signal)
    .then(result => call(`${lease}/ack`, { result }))
    .catch(error => call(`${lease}/nack`, { error: String(error).slice(0, 500) }));
}

// Yields one job after the other, until SIGTERM.
export async function* receive(fields) {
  const draining = new AbortController();
  for (const name of ['SIGTERM', 'SIGINT']) process.once(name, () => draining.abort());
  while (!draining.signal.aborted) {
    // With the same attemptId, a repeated call gets the job of a response that was lost.
    const wanted = { ...fields, waitMs: 5000, attemptId: randomUUID() };
    const got = await call(`topics/${topic}/groups/${group}/receive`, wanted, draining.signal);
    yield* got?.messages ?? [];
  }
}
