// A worker with a session. A worker thread holds the stream, so a job may block the event loop.
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { hostname } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import { Worker, isMainThread, parentPort, workerData } from 'node:worker_threads';
import { api, call, group, receive, run } from './jobs.mjs';

const path = `groups/${group}/sessions`;

async function readStream() {
  const request = { method: 'POST', body: workerData, signal: AbortSignal.timeout(40_000) };
  const response = await fetch(`${api}/${path}`, request);
  if (!response.ok) throw new Error(await response.text());
  let [event, rest] = ['', ''];
  for await (const text of response.body.pipeThrough(new TextDecoderStream())) {
    const lines = (rest + text).split('\n');
    rest = lines.pop();
    for (const line of lines) {
      if (line.startsWith('event:')) event = line.slice(6).trim();
      if (line.startsWith('data:')) parentPort.postMessage({ event, ...JSON.parse(line.slice(5)) });
    }
  }
}

async function openStreams() {
  for (;;) {
    const reading = readStream().catch(error => console.error(`session: ${error}, retrying`));
    await Promise.race([reading, sleep(20_000)]); // A stream lasts 30 s, so the next overlaps it.
    await sleep(500);
  }
}

async function main() {
  const session = `${hostname()}@${randomBytes(8).toString('hex')}`;
  const request = JSON.stringify({ session, concurrency: 1 });
  const thread = new Worker(new URL(import.meta.url), { workerData: request });
  const stops = new Map();
  thread.on('message', ({ event, delivery }) => event === 'stop' && stops.get(delivery)?.abort());
  await once(thread, 'message'); // The first event is `ready`.
  for await (const job of receive({ session })) {
    stops.set(job.delivery, new AbortController());
    await run(job, stops.get(job.delivery).signal);
    stops.delete(job.delivery);
  }
  await thread.terminate();
  await call(`${path}/${session}`, {}, AbortSignal.abort(), 'DELETE');
}

await (isMainThread ? main() : openStreams());
