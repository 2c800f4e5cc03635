"""Comparisons whose result does not depend on the date on which a sample is opened."""

import time

HOUR, DAY = 3600, 24 * 3600
WEEK_MS = 7 * DAY * 1000
# A broker may need this long for what has fallen due or expired while it was stopped.
PATIENCE_S = 90


def same(what, found, expected):
    __tracebackhide__ = True
    assert found == expected, f"{what}: {found!r:.400}, not {expected!r:.400}"


def settles(what, ask, answers):
    """Waits until `ask` returns one of the answers."""
    __tracebackhide__ = True
    deadline = time.monotonic() + PATIENCE_S
    while (found := ask()) not in answers and time.monotonic() < deadline:
        time.sleep(0.3)
    assert found in answers, f"{what}: {found!r:.400}, not one of {answers!r:.400}"


def becomes(what, ask, expected):
    __tracebackhide__ = True
    settles(what, ask, [expected])


def either(seconds, before, after):
    """The right answers at this date, for something that changes at `seconds`."""
    return [before] * (time.time() < seconds + 300) + [after] * (time.time() > seconds - 300)
