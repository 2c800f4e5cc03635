"""The published Python client in a mix.

`HISTORY ENDPOINT` sends the jobs that standard input lists as JSON.
`HISTORY ENDPOINT WORKER TOPIC,… THREADS` is a push consumer.
"""

import asyncio
import json
import sys
import time

import rocketmq
from rocketmq.v5.util import Misc

LIFETIME_S = 600
HISTORY, ENDPOINT, *WORKER = sys.argv[1:]


def note(event: str, job: object, worker: object = 0) -> None:
    with open(HISTORY, "a") as history:
        history.write(f"{time.time_ns() // 1_000_000} {event} {job} {worker}\n")


class Listener(rocketmq.MessageListener):  # type: ignore[misc]
    def consume(self, message: rocketmq.Message) -> rocketmq.ConsumeResult:
        job, seconds, failures = message.body.decode().split()
        fails = message.delivery_attempt <= int(failures)
        note("begin", job, WORKER[0])
        time.sleep(float(seconds))
        note("failed" if fails else "done", job, WORKER[0])
        return rocketmq.ConsumeResult.FAILURE if fails else rocketmq.ConsumeResult.SUCCESS


def produce(configuration: rocketmq.ClientConfiguration) -> None:
    mix = json.load(sys.stdin)
    producer = rocketmq.Producer(configuration)
    producer.startup()
    began = time.monotonic()
    for number, job in enumerate(mix["job"]):
        time.sleep(max(0, began + int(job["send_ms"]) / 1000 - time.monotonic()))
        message = rocketmq.Message()
        message.topic = job["topic"]
        message.body = f"{number} {int(job['work_ms']) / 1000} {job['failures']}".encode()
        message.add_property("tenant", job["tenant"])
        if mix["topic"][0]["type"] == "Priority":
            message.priority = int(job["level"])
        if mix["topic"][0]["type"] == "Fifo":
            message.message_group = job["tenant"]
        producer.send(message)
        note("sent", number)
    producer.shutdown()


def consume(configuration: rocketmq.ClientConfiguration, names: str, threads: str) -> None:
    topics = {name: rocketmq.FilterExpression() for name in names.split(",")}
    consumer = rocketmq.PushConsumer(
        configuration, "workers", Listener(), topics, consumption_thread_count=int(threads)
    )
    consumer.startup()
    # Its first receive follows a second after the start.
    time.sleep(1.5)
    print("waiting for jobs", flush=True)
    time.sleep(LIFETIME_S)
    consumer.shutdown()


def main() -> None:
    # The client would look up the route to a public address.
    Misc.get_local_ip = staticmethod(lambda: "127.0.0.1")
    asyncio.set_event_loop(asyncio.new_event_loop())
    configuration = rocketmq.ClientConfiguration(ENDPOINT, rocketmq.Credentials())
    if WORKER:
        consume(configuration, *WORKER[1:])
    else:
        produce(configuration)


if __name__ == "__main__":
    main()
