// The handler of wsgi.py, for Express.
const fs = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');

module.exports = async (request, response) => {
  const name = request.get('Waybill-Tag');
  fs.writeFileSync(`${name}.begun`, '');
  while (fs.existsSync(`${name}.held`)) await sleep(250);
  await new Promise(written => response.write(`${request.body.length} `, written));
  if (name === 'broken') throw new Error('the job has broken off');
  response.end(request.get('Waybill-Checkpoint'));
};
