"""Warms up a Java server until its JIT compiler brings no more gain."""

import time
from collections.abc import Callable, Sequence
from typing import Any

from rig.effort import say

Report = dict[str, Any]

# The sums of this many measurements are compared, because single ones are noisy.
WINDOW = 3
GAIN_MAX = 1.03
LIMIT_S = 1_200


def is_steady(reports: Sequence[Report]) -> bool:
    """Whether the latest reports are no better than those before, by time and by server CPU."""
    if len(reports) < 2 * WINDOW:
        return False
    rates = [report["messagesPerSecond"] for report in reports]
    # At a fixed rate, only this figure can improve.
    yields = [it["messages"] / max(0.01, it["server"]["cpuSeconds"]) for it in reports]
    return all(
        sum(values[-WINDOW:]) <= GAIN_MAX * sum(values[-2 * WINDOW : -WINDOW])
        for values in (rates, yields)
    )


def until_steady(least_s: float, measure: Callable[[], Report]) -> None:
    """Repeats a load for at least `least_s`, and then until it is steady. 0 skips it."""
    began = time.monotonic()
    reports: list[Report] = []
    while least_s and not (time.monotonic() - began >= least_s and is_steady(reports)):
        if time.monotonic() - began > LIMIT_S:
            raise TimeoutError(f"the server still gets faster after {LIMIT_S} s of warm-up")
        reports.append(measure())
        say(f"  warm {reports[-1]['peer']:8} {reports[-1]['messagesPerSecond']:8,.0f}/s")
