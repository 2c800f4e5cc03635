// Answers jobs with greetings, up to 32 at once. A job must end, or be extended, within invisibleMs.
const api = `http://${process.env.ROCKETMQ_ENDPOINTS ?? '127.0.0.1:8081'}/v1`;

async function post(path, fields) {
  const answer = await fetch(`${api}/${path}`, { method: 'POST', body: JSON.stringify(fields) });
  if (!answer.ok) throw new Error(await answer.text());
  return answer.json();
}

for (;;) {
  const wanted = { max: 32, invisibleMs: 60_000 };
  const { messages } = await post('topics/greetings/groups/greeters/receive', wanted);
  const entries = messages.map(({ receiptHandle, body }) => ({ receiptHandle, result: `hello ${body}` }));
  const { results } = await post('leases/ack', { entries });
  for (const { error } of results) if (error) console.error(error.message);
}
