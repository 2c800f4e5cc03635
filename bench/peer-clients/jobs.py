"""One Python process as producer or worker. bench/peers passes a JSON object, and reads a rate."""

import asyncio
import http.client
import json
import os
import sys
import threading
import time
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

LOAD = SimpleNamespace(**json.loads(sys.argv[1]))
ADDRESS, BODY = f"127.0.0.1:{LOAD.port}", "x" * 1024
STARTS: list[float] = []


def finish(began: float) -> None:
    """Prints the rate, and exits after the last acks."""
    os.write(1, f"{LOAD.count / (time.monotonic() - began)}\n".encode())
    threading.Timer(0.1, os._exit, [0]).start()


def job(_body: object) -> None:
    STARTS.append(time.monotonic())
    if len(STARTS) == LOAD.count:
        finish(STARTS[0])


def send_all(send: Callable[[], object], per_call: int = 1) -> None:
    send()  # Connects, and loads what the library has put off.
    began = time.monotonic()
    for number in range(LOAD.count // per_call):
        if LOAD.rate:
            time.sleep(max(0, began + number / LOAD.rate - time.monotonic()))
        send()
    finish(began)


def over_http() -> None:
    connection, topic = http.client.HTTPConnection(ADDRESS), f"topics/{LOAD.queue}"

    def post(path: str, **fields: object) -> Any:
        connection.request("POST", f"/v1/{path}", json.dumps(fields).encode())
        answer = json.loads(connection.getresponse().read())
        if any("error" in result for result in answer.get("results", [answer])):
            sys.exit(str(answer))
        return answer

    if LOAD.action == "work":
        while len(STARTS) < LOAD.count:
            jobs = post(f"{topic}/groups/{LOAD.queue}/receive", max=LOAD.batch)["messages"]
            for message in jobs:
                job(message["body"])
            post("leases/ack", entries=[{"receiptHandle": it["receiptHandle"]} for it in jobs])
    elif LOAD.batch == 1:
        send_all(lambda: post(f"{topic}/messages", body=BODY))
    else:
        messages = [{"body": BODY}] * LOAD.batch
        send_all(lambda: post(f"{topic}/messages/batch", messages=messages), LOAD.batch)


def with_celery() -> None:
    """Celery has no call for a list. Its best is one producer, and a longer prefetch."""
    from celery import Celery

    app = Celery(broker=f"redis://{ADDRESS}")
    app.conf.update(task_acks_late=True, task_ignore_result=True, task_default_queue=LOAD.queue)
    app.conf.worker_prefetch_multiplier = max(4, LOAD.batch)
    task = app.task(name="job")(job)
    if LOAD.action == "work":
        app.worker_main("-q worker -P solo -c 1 --without-gossip --without-mingle -l error".split())
    else:
        with app.producer_or_acquire() as producer:
            send_all(lambda: task.apply_async([BODY], producer=producer))


def over_grpc() -> None:
    import rocketmq

    asyncio.set_event_loop(asyncio.new_event_loop())
    config = rocketmq.ClientConfiguration(ADDRESS, rocketmq.Credentials())

    def consume(_listener: object, message: object) -> object:
        job(message)
        return rocketmq.ConsumeResult.SUCCESS

    def send() -> None:
        message = rocketmq.Message()
        message.topic, message.body = LOAD.queue, BODY.encode()
        producer.send(message)

    if LOAD.action == "work":
        listener = type("Listener", (rocketmq.MessageListener,), {"consume": consume})()
        topics = {LOAD.queue: rocketmq.FilterExpression()}
        options = {"consumption_thread_count": 1}
        rocketmq.PushConsumer(config, LOAD.queue, listener, topics, **options).startup()
    else:
        producer = rocketmq.Producer(config, [LOAD.queue])
        producer.startup()
        send_all(send)
    threading.Event().wait()


{"http": over_http, "celery": with_celery, "grpc": over_grpc}[LOAD.system]()
