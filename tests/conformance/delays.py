"""The checks of a group's retry delays, by the clock. They hold only with Waybill's sidecar."""

import concurrent.futures
import itertools
import time
from dataclasses import dataclass, field
from typing import Any

import checks
from checks import Test, expect

NAMES = ["retry-delays", "retry-delays-long"]
# Only `make soak` runs these.
LONG = ["retry-delays-long"]
# A timer may fire this much early, and a busy machine may be this much late.
EARLY_S, LATE_S = 0.05, 10
# A client learns of a changed group with a heartbeat, which comes every 10 s.
CHANGE_S = 18


@dataclass(frozen=True)
class Case:
    """A group's settings, and the waits between the attempts of a job that always fails."""

    name: str
    waits_s: list[float]
    settings: dict[str, Any] = field(default_factory=dict)
    is_ordered: bool = False
    # The settings with which the consumer starts, if the group changes while it runs.
    earlier: dict[str, Any] | None = None


def formula(initial_ms: int, max_ms: int) -> dict[str, Any]:
    """Returns the settings for delays that double."""
    return {"retry_formula": {"initial": initial_ms, "max": max_ms, "multiplier": 2}}


def measure(test: Test, case: Case) -> str:
    """Lets one job fail until it has no attempts left, and judges its waits."""
    name = f"{case.name}, {'ordered' if case.is_ordered else 'unordered'}"
    topic = test.topic(kind="FIFO" if case.is_ordered else "NORMAL")
    common = {"orderly": case.is_ordered, "retry_max_times": len(case.waits_s)}
    group = test.group(**common, **(case.earlier or case.settings))
    push = test.client("push", group=group, topic=topic, filter="*", fail_attempts=99)
    producer = test.producer(topic)
    if case.earlier:
        test.admin.create_group(group, **common, **case.settings)
        time.sleep(CHANGE_S)
    test.send(producer, topic, b"job", **({"message_group": "m"} if case.is_ordered else {}))
    attempts = len(case.waits_s) + 1
    events = test.events(push, lambda seen: len(seen) >= attempts, sum(case.waits_s) + 45)
    waits = [later["at"] - earlier["at"] for earlier, later in itertools.pairwise(events)]
    seen = f"{name}: waited {[round(wait, 2) for wait in waits]} s, expected {case.waits_s}"
    expect(len(events) == attempts, seen)
    for wait, wanted in zip(waits, case.waits_s, strict=True):
        expect(wanted - EARLY_S <= wait <= wanted + LATE_S, seen)
    return name


def measure_all(test: Test, cases: list[Case]) -> str:
    """Runs the cases side by side, and reports every one that fails."""
    with concurrent.futures.ThreadPoolExecutor(len(cases)) as pool:
        results = [pool.submit(measure, test, case) for case in cases]
    failures = [str(result.exception()) for result in results if result.exception()]
    expect(not failures, "; ".join(failures))
    return "; ".join(result.result() for result in results)


def both(name: str, waits_s: list[float], settings: dict[str, Any]) -> list[Case]:
    """Returns a case for an unordered group, and one for an ordered group."""
    return [Case(name, waits_s, settings, is_ordered) for is_ordered in (False, True)]


def quick(test: Test) -> str:
    """A push consumer's retries wait as a list or a formula says, in ordered groups too."""
    cases = [
        *both("list", [0.5, 0.5, 2.5], {"retry_ms": [500, 500, 2500]}),
        *both("formula", [1.2, 2.4, 3], formula(1200, 3000)),
        Case("default", [1, 1], is_ordered=True),
        Case("changed", [2.5], {"retry_ms": [2500]}, earlier=formula(1000, 2000)),
    ]
    return measure_all(test, cases)


def long(test: Test) -> str:
    """The same for the default delays, and for delays that outlast a lease."""
    cases = [
        Case("default", [10, 30, 60]),
        *both("list", [5, 75], {"retry_ms": [5000, 75_000]}),
        *both("formula", [5, 10, 20, 40], formula(5000, 600_000)),
    ]
    return measure_all(test, cases)


checks.check("retry-delays", needs=["push"])(quick)
checks.check("retry-delays-long", needs=["push"], timeout_s=200)(long)
