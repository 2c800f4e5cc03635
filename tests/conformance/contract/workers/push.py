"""The push consumer of the published Python client."""

import asyncio
import os
import signal
import threading
import time

import job
import rocketmq


class Jobs(rocketmq.MessageListener):
    def consume(self, message):
        token = message.properties["WAYBILL_DELIVERY"]
        job.run(message.body.decode(), message.delivery_attempt, token, is_told=time.sleep)
        return rocketmq.ConsumeResult.SUCCESS


draining = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: draining.set())
asyncio.set_event_loop(asyncio.new_event_loop())
endpoint, topics = os.environ["ROCKETMQ_ENDPOINTS"], {"greetings": rocketmq.FilterExpression()}
settings = rocketmq.ClientConfiguration(endpoint, rocketmq.Credentials(), request_timeout=15)
consumer = rocketmq.PushConsumer(
    settings, "greeters", Jobs(), topics, consumption_thread_count=job.CONCURRENCY
)
consumer.startup()
draining.wait()
consumer.shutdown()
