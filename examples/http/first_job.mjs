// Sends a job, waits for it, and prints its result.
const topic = `http://${process.env.ROCKETMQ_ENDPOINTS ?? '127.0.0.1:8081'}/v1/topics/greetings`;
const sent = await fetch(`${topic}/messages`, { method: 'POST', body: '{"body": "world"}' });
const { messageId } = await sent.json();
const job = await fetch(`${topic}/groups/greeters/jobs/${messageId}?waitMs=60000`);
console.log((await job.json()).result);
