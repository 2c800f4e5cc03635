"""A push consumer with the threads of its argument. A job sleeps for the seconds in its body."""

import asyncio
import sys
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
from rocketmq.v5.util import Misc


def note(name: str, message: Message) -> None:
    with open(name, "a") as file:
        file.write(f"{message.message_id}\n")


class Sleeper(MessageListener):
    def consume(self, message: Message) -> ConsumeResult:
        note("began", message)
        time.sleep(float(message.body))
        note("ended", message)
        return ConsumeResult.SUCCESS


# The client would otherwise look for its route to a public address.
Misc.get_local_ip = staticmethod(lambda: "127.0.0.1")
# On a busy machine, the client's start fails without an event loop.
asyncio.set_event_loop(asyncio.new_event_loop())
PushConsumer(
    ClientConfiguration("127.0.0.1:8081", Credentials(), request_timeout=30),
    "workers",
    Sleeper(),
    {"jobs": FilterExpression()},
    consumption_thread_count=int(sys.argv[1]),
).startup()
threading.Event().wait()
