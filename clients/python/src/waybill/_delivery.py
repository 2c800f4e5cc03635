"""One delivery of a job to this worker, and its reports while it runs."""

import asyncio
import contextlib
from typing import Literal

from ._channel import Channel
from ._codec import Checkpoint
from ._errors import Error
from ._threads import notify
from ._wire import Fields

PROGRESS_INTERVAL_S = 0.25
# The error of an attempt that has timed out ends with the setting. No field of a status says so.
TIMED_OUT = ("--job-timeout", "--stall-timeout")


class Delivery:
    def __init__(self, channel: Channel, message: Fields) -> None:
        self.channel, self.message = channel, message
        self.checkpoint = Checkpoint(message.get("checkpoint"))
        # Taken out, so that the next checkpoint removes it.
        self.unknown_since: int | None = self.checkpoint.state.pop("unknownSince", None)
        self.is_over = False
        self._loop = asyncio.get_running_loop()
        self._progress: Fields = {}
        self._has_news = False
        self._reporter: asyncio.Task[None] | None = None

    async def save(self, is_blocking: bool) -> bool:
        """Stores the checkpoint, through any outage. Returns False if the lease is lost."""
        channel = self.channel.twin(is_blocking)

        async def call() -> bool:
            fields = {"checkpoint": self.checkpoint.text()}
            return not self.is_over and await channel.report("extend", self.message, fields)

        return await channel.repeat(call)

    async def find_end(
        self, attempt: int, is_blocking: bool
    ) -> Literal["cancelled", "timeout", "lost"]:
        """Asks why the lease has ended. A rejected checkpoint can overtake the session's event."""
        channel = self.channel.twin(is_blocking)
        job = await channel.details(self.message["messageId"], channel.timeout)
        if job.get("state") == "cancelled":
            return "cancelled"
        own = [it.get("error", "") for it in job.get("history", []) if it["attempt"] == attempt]
        return "timeout" if own and own[-1].endswith(TIMED_OUT) else "lost"

    def report_progress(self, progress: Fields) -> None:
        """May be called on any thread, and in a tight loop."""
        self._progress = progress
        if not self._has_news:
            self._has_news = True
            notify(self._loop, self._start_reporter)

    def end(self) -> None:
        self.is_over = True
        if self._reporter:
            self._reporter.cancel()

    def _start_reporter(self) -> None:
        if not self.is_over and (not self._reporter or self._reporter.done()):
            self._reporter = asyncio.create_task(self._report_news())

    async def _report_news(self) -> None:
        while self._has_news:
            self._has_news = False
            with contextlib.suppress(Error):
                await self.channel.report("extend", self.message, {"progress": self._progress})
            await asyncio.sleep(PROGRESS_INTERVAL_S)
