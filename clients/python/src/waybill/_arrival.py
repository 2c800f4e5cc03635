"""Waits for a job that was sent in a transaction, and that its relay may not have sent yet."""

import asyncio
import re
import time
from collections.abc import Awaitable, Callable

from ._channel import Channel
from ._errors import JobNotFound
from ._wire import Fields, log

# An older job that the server does not know counts as gone.
AGE_MAX_S = 24 * 3600
WARN_AFTER_S = 5
CAUSES = (
    "its transaction is still open or was rolled back, no relay has sent it "
    "(see `waybill outbox status`), the relay has rejected it (see `waybill outbox rejected`), "
    "or the server no longer keeps it"
)


def sent_at(id: str) -> float | None:
    """Returns the time in an id that the SQL function has made."""
    found = re.fullmatch(r"[0-9a-f]{20}-tx([0-9a-f]{11})", id)
    return int(found[1], 16) / 1000 if found else None


def is_expected(sent_s: float | None) -> bool:
    return sent_s is not None and time.time() - sent_s < AGE_MAX_S


async def look_until(
    channel: Channel, id: str, look: Callable[[], Awaitable[Fields | None]], patience: float
) -> Fields | None:
    """Repeats `look` until it finds the job. Returns None if the time is up first."""
    since = time.monotonic()
    has_warned = False
    while (job := await look()) is None:
        waited = time.monotonic() - since
        if waited >= patience:
            break
        if waited > WARN_AFTER_S and not has_warned:
            has_warned = True
            log.warning("still waiting for job %s to reach the server: %s", id, CAUSES)
        pause = min(max(waited / 2, 0.01), 1, patience - waited)
        if channel.transport.is_blocking:
            time.sleep(pause)
        else:
            await asyncio.sleep(pause)
    return job


async def arrive(channel: Channel, id: str, patience: float) -> None:
    """Returns once the server has the job. Raises `JobNotFound`."""

    def look() -> Awaitable[Fields | None]:
        return channel.repeat(lambda: channel.status(id), patience)

    if await look_until(channel, id, look, patience) is None:
        raise JobNotFound(f"job {id} has not reached the server within {patience:g} s: {CAUSES}")
