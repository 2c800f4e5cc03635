"""A worker for long jobs. It is a push consumer, so the sidecar renews each job's lease.

    pip install rocketmq-python-client
    waybill group create billing --update --slots 4
    python worker.py &
    waybill message send --topic orders --body 90    # a job of 90 seconds

Topic `orders` and group `billing` come from examples/quickstart.yaml.
"""

import asyncio
import os
import signal
import threading
import time

from rocketmq import (
    ClientConfiguration,
    ConsumeResult,
    Credentials,
    FilterExpression,
    Message,
    MessageListener,
    PushConsumer,
)

# Jobs at once. With the same number as the group's `--slots`, no job waits in a busy worker.
THREADS = 4


class Jobs(MessageListener):  # type: ignore[misc]  # the client has no type hints
    """Runs each job on one of the consumer's threads."""

    def consume(self, message: Message) -> ConsumeResult:
        """Runs one job. FAILURE or an exception has it retried, and finally dead-lettered."""
        print(f"started {message.message_id}, attempt {message.delivery_attempt}", flush=True)
        time.sleep(float(message.body))  # your work
        print(f"finished {message.message_id}", flush=True)
        return ConsumeResult.SUCCESS


stopping = threading.Event()
for number in (signal.SIGTERM, signal.SIGINT):
    signal.signal(number, lambda *_: stopping.set())

# On a busy machine, the client's start fails without an event loop.
asyncio.set_event_loop(asyncio.new_event_loop())
# Sidecar injection sets this variable.
endpoints = os.environ.get("ROCKETMQ_ENDPOINTS", "127.0.0.1:8081")
consumer = PushConsumer(
    ClientConfiguration(endpoints, Credentials()),
    "billing",
    Jobs(),
    {"orders": FilterExpression()},
    consumption_thread_count=THREADS,
)
consumer.startup()
stopping.wait()
# This finishes the jobs that were received. Give the pod a grace period that is long enough.
consumer.shutdown()
