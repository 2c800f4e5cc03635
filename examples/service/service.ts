import { setTimeout as sleep } from "node:timers/promises";
import { type Job, Queue } from "waybill-queue";

const clips = new Queue("clips", { retries: 3 });

export const clip = clips.job("clip", async ({ steps }: { steps: number }, job: Job<number>) => {
  for (let step = job.checkpoint ?? 0; step < steps; step++) {
    console.log("step", step);
    await sleep(100, null, { signal: job.signal });
    await job.save(step + 1);
    job.progress((step + 1) / steps);
  }
  return steps;
});

export const film = clips.job("film", async ({ parts }: { parts: number }, job) => {
  const calls = Array.from({ length: parts }, () => clip.call({ steps: 1 }));
  return (await job.gather("parts", calls)).reduce((sum, steps) => sum + steps, 0);
});

clips.schedule("0 3 * * *", clip.call({ steps: 1 }));
if (process.argv[2] === "work") await clips.work();
