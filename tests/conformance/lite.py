"""The checks of lite topics. Apache needs other settings for them: see apache/lite."""

import base64
import time
from collections.abc import Callable
from typing import Any

import checks
from checks import Test, expect
from clients import OperationError

NAMES: list[str] = []
Check = Callable[[Test], str]
checks.KNOWN["apache"] |= {
    (None, "lite-timestamp"): ("expected", "Apache ignores a start by timestamp"),
    # Its broker takes 1 from the count of earlier redeliveries, but not below 0, and later adds 1.
    (None, "lite-suspend"): ("as attempt 2", "Apache counts a suspended first delivery"),
    # The client adds each letter of a name. Only its next complete set has the name itself, and
    # such a set evicts nobody. The two subscribers then share the messages by chance.
    ("python", "lite-exclusive"): (
        "expected a1 a2",
        "the client splits the name, so Apache keeps the former subscriber",
    ),
}
# For the same reason, Apache serves the Python client only with its next set, after up to 30 s.
SUBSCRIBED_S = 45


def check(name: str, needs: str = "lite") -> Callable[[Check], Check]:
    """Registers a check."""
    NAMES.append(name)
    register: Callable[[Check], Check] = checks.check(name, needs=[needs])
    return register


def lite_name(word: str) -> str:
    """Returns the lite topic of a word's first letter. A single letter would hide a split name."""
    return f"job-{word[0]}"


class Streams:
    """A parent topic with a producer and an ordered lite group."""

    def __init__(self, test: Test, model: str = "Shared") -> None:
        self.test, self.topic = test, test.topic(kind="LITE")
        attributes = {"lite.bind.topic": self.topic, "lite.sub.model": model}
        self.group = test.group(orderly=True, attributes=attributes)
        self.producer = test.producer(self.topic)

    def send(self, bodies: str) -> None:
        """Sends each word to the lite topic that its first letter names."""
        for body in bodies.split():
            self.test.send(self.producer, self.topic, body.encode(), lite_topic=lite_name(body))

    def member(self, kind: str = "lite_push", **more: int) -> str:
        """Starts a consumer."""
        return str(self.test.client(kind, group=self.group, topic=self.topic, **more))

    def subscribe(self, member: str, name: str, **start: int) -> None:
        """Subscribes. Some clients start before they know their quota, and take it for 0."""
        settled = time.monotonic() + checks.SETTLE_S
        while True:
            try:
                self.test.call("subscribe", name=member, lite_topic=lite_name(name), **start)
            except OperationError as error:
                if "quota" not in error.text.lower() or time.monotonic() > settled:
                    raise
                time.sleep(0.1)
            else:
                return

    def expect_seen(self, member: str, bodies: str) -> list[dict[str, Any]]:
        """Waits until a listener has seen exactly these, in order within each lite topic."""
        wanted = bodies.split()
        events: list[dict[str, Any]] = self.test.events(member, lambda all: len(all) >= len(wanted))
        seen = [(one["lite_topic"], base64.b64decode(one["body"]).decode()) for one in events]
        by_name = sorted(seen, key=lambda pair: str(pair[0]))
        expected = [(lite_name(body), body) for body in sorted(wanted, key=lite_name)]
        expect(by_name == expected, f"saw {seen}, expected {bodies}")
        return events


@check("lite")
def subscribed(test: Test) -> str:
    """A consumer gets the lite topics that it chose, in order, and continues after a pause."""
    streams = Streams(test)
    member = streams.member()
    streams.subscribe(member, "a")
    streams.subscribe(member, "b")
    streams.send("a0 b0 x0 a1 a2 b1")
    streams.expect_seen(member, "a0 a1 a2 b0 b1")
    test.call("unsubscribe", name=member, lite_topic=lite_name("a"))
    streams.send("a3 b2")
    streams.expect_seen(member, "a0 a1 a2 b0 b1 b2")
    streams.subscribe(member, "a")
    streams.expect_seen(member, "a0 a1 a2 a3 b0 b1 b2")
    return "7 messages of 2 lite topics"


@check("lite-exclusive")
def exclusive(test: Test) -> str:
    """The latest subscriber of an exclusive lite topic continues where the former one stopped."""
    streams = Streams(test, "Exclusive")
    old, new = streams.member(), streams.member()
    streams.subscribe(old, "a")
    streams.send("a0")
    streams.expect_seen(old, "a0")
    streams.subscribe(new, "a")
    streams.send("a1 a2")
    streams.expect_seen(new, "a1 a2")
    streams.expect_seen(old, "a0")
    # The Python client does not show its set, and Node's ignores the notice.
    while test.call("seen", name=old).get("lite_topics"):
        expect(test.left() > 1, "the former subscriber is not told")
        time.sleep(0.1)
    return "evicted"


@check("lite-offset", needs="lite-options")
def offset(test: Test) -> str:
    """A subscription starts at an offset within its lite topic."""
    streams = Streams(test)
    streams.send("b0 a0 a1 a2")
    member = streams.member()
    streams.subscribe(member, "a", offset=1)
    streams.expect_seen(member, "a1 a2")
    return "from offset 1"


@check("lite-timestamp", needs="lite-options")
def timestamp(test: Test) -> str:
    """A subscription starts at a time."""
    streams = Streams(test)
    streams.send("a0")
    time.sleep(0.01)
    between = int(time.time() * 1000)
    streams.send("a1")
    member = streams.member()
    streams.subscribe(member, "a", timestamp=between)
    streams.expect_seen(member, "a1")
    return "from a time"


@check("lite-suspend", needs="lite-options")
def suspend(test: Test) -> str:
    """A suspended batch returns after its time, in order and as the same attempt."""
    streams = Streams(test)
    streams.send("a0 a1")
    member = streams.member(suspend_first_ms=1000)
    streams.subscribe(member, "a")
    first, again, _ = streams.expect_seen(member, "a0 a0 a1")
    expect(again["at"] - first["at"] >= 0.9, "it came back early")
    expect(again["attempt"] == 1, f"it came back as attempt {again['attempt']}")
    return f"back after {again['at'] - first['at']:.1f} s"


@check("lite-simple", needs="lite-simple")
def simple(test: Test) -> str:
    """A simple consumer receives, extends and acknowledges, one batch of a lite topic at a time."""
    streams = Streams(test)
    streams.send("a0 a1 x0")
    member = streams.member("lite_consumer", await_s=test.agent.client.await_s)
    streams.subscribe(member, "a")
    [first] = test.receive_until(member, 1, SUBSCRIBED_S, max=1)
    test.change(member, first, 60)
    streams.send("b0")
    streams.subscribe(member, "b")
    others = test.receive_until(member, 1, SUBSCRIBED_S, ack=True)
    test.ack(member, first)
    bodies = [one["body"] for one in [first, *others, *test.receive_until(member, 1, ack=True)]]
    expect(bodies == [b"a0", b"b0", b"a1"], f"received {bodies}")
    return "3 messages"
