// What must and must not compile. `npm run typecheck` checks this file, and nothing runs it.
import { type Job, Queue, type Send, work } from "waybill-queue";
import { z } from "zod";

interface Video {
  url: string;
  size?: [number, number];
  parts?: Video[];
  extra?: unknown;
}

const queue = new Queue("types");
const encode = queue.job("encode", (video: Video) => Promise.resolve(video.url));
const stamp = queue.job("stamp", () => ({ at: { toJSON: () => "now" } }));
const parse = queue.job("parse", z.object({ n: z.string().transform(Number) }), ({ n }) => n * 2);
const video: Video = { url: "a" };

(await (await encode.send(video)).result()) satisfies string;
(await (await stamp.send()).result()) satisfies { at: string };
(await parse.invoke({ n: "1" })) satisfies number;

// @ts-expect-error The arguments are missing.
await encode.send();
// @ts-expect-error An argument has the wrong type.
await encode.send({ url: 1 });
// @ts-expect-error An argument is unknown.
await encode.send({ url: "a", sise: [1, 2] });
// @ts-expect-error A sender gives the input of a schema.
await parse.send({ n: 1 });
// @ts-expect-error The result is a string.
(await encode.get("id").result()) satisfies number;
// @ts-expect-error The handler must return the declared result.
encode.handle(() => 1);
// @ts-expect-error A date would arrive as a string.
await queue.job<{ at: Date }>("date").send({ at: new Date() });
// @ts-expect-error Arguments are one object.
queue.job("text", (text: string) => text);
// @ts-expect-error A child has no id of its own.
encode.call(video, { id: "id" });

queue.job("parent", async (_, job: Job<number>) => {
  const results = await job.gather("both", [encode.call(video), parse.call({ n: "1" })]);
  results satisfies [string, number];
  // @ts-expect-error Each result has the type of its call.
  results satisfies [string, string];
  const [child] = await job.gather("made", () => [parse.call({ n: "1" })]);
  child satisfies { function: string; args: { n: string }; result: number } | undefined;
  // @ts-expect-error A join takes calls, not sends.
  await job.gather("sent", [encode.send(video)]);
  // @ts-expect-error The checkpoint is a number.
  await job.save("1");
});

queue.aroundSend((send: Send, next) => {
  send.metadata.user = process.env.USER;
  return next();
});
queue.aroundJob((job, next) => {
  // @ts-expect-error Only a send's metadata can change.
  job.metadata.user = "ada";
  return next();
});
await work([queue], { processes: 2, module: import.meta.url });
(await queue.counts()).failed satisfies number;
queue.jobs({ state: "failed", function: encode });
// @ts-expect-error A list needs a state.
queue.jobs({ function: encode });
// @ts-expect-error Metadata has only strings.
await encode.send(video, { metadata: { user: 1 } });
