// An Express application as a worker. A job is {"name": "intro", "seconds": 90}.
//
//   npm install express
//   node express_app.js &
//   waybill group create renderers --update --results on
//   waybill work --topic renders --group renderers --result --keep-open --fail-on 400,422 \
//       --content-type application/json --url http://127.0.0.1:8080/render &
//   waybill message send --topic renders --wait --group renderers \
//       --body '{"name": "intro", "seconds": 2}'
'use strict';
const { setTimeout: sleep } = require('node:timers/promises');
const express = require('express');

const app = express();
app.post('/render', express.json({ limit: '4mb' }), async (request, response) => {
  const { name, seconds = 0 } = request.body;
  if (!name) return response.status(422).send('the job has no name');
  await sleep(seconds * 1000); // The work. It may take hours.
  response.type('text').send(`rendered ${name} in attempt ${request.get('Waybill-Attempt')}`);
});

const server = app.listen(process.env.PORT ?? 8080, '127.0.0.1');
// A pod that stops must finish its open requests: they are its jobs.
process.on('SIGTERM', () => server.close());
