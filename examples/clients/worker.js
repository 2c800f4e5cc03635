// A worker for long jobs. It is a push consumer, so the sidecar renews each job's lease.
//
//     npm install rocketmq-client-nodejs
//     waybill group create billing --update --slots 4
//     node worker.js &
//     waybill message send --topic orders --body 90    # a job of 90 seconds
//
// Topic `orders` and group `billing` come from examples/quickstart.yaml. This client starts every
// job that it receives, so limit the jobs at once with the group's `--slots`.
'use strict';
const { setTimeout: sleep } = require('node:timers/promises');
const { PushConsumer, ConsumeResult, FilterExpression } = require('rocketmq-client-nodejs');

// The default logger writes to a file in the home directory.
const logger = { debug() {}, info() {}, warn: console.warn, error: console.error };

// FAILURE or an exception has the job retried, and finally dead-lettered.
async function consume(message) {
  console.log(`started ${message.messageId}, attempt ${message.deliveryAttempt}`);
  // Your work. It must not block the event loop, or the worker looks dead and loses its jobs.
  await sleep(Number(message.body.toString()) * 1000);
  console.log(`finished ${message.messageId}`);
  return ConsumeResult.SUCCESS;
}

async function main() {
  const stopping = new Promise(resolve => process.once('SIGTERM', resolve).once('SIGINT', resolve));
  const consumer = new PushConsumer({
    // Sidecar injection sets this variable.
    endpoints: process.env.ROCKETMQ_ENDPOINTS || '127.0.0.1:8081',
    namespace: '', logger, consumerGroup: 'billing',
    subscriptions: new Map([['orders', FilterExpression.SUB_ALL]]),
    messageListener: { consume },
  });
  await consumer.startup();
  await stopping;
  // This finishes the jobs that were received. Give the pod a grace period that is long enough.
  await consumer.shutdown();
}

main().then(() => process.exit(0), error => {
  console.error(error);
  process.exit(1);
});
