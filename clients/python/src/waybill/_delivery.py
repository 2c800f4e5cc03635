"""One delivery of a job to this worker, and its reports while it runs."""

import asyncio
import contextlib
import inspect
import threading
from collections.abc import Callable

from ._board import FREE, Cell, Progress, ProgressReport
from ._channel import Channel
from ._codec import Checkpoint
from ._errors import Error
from ._message import Message
from ._output import Writer
from ._spool import Spool
from ._threads import notify
from ._waits import Waits
from ._wire import Fields, StopReason

PROGRESS_INTERVAL_S = 0.25
JOB_TIMEOUT_PROPERTY = "WAYBILL_JOB_TIMEOUT_MS"

# Two threads of a job may make its first write at once.
first_write = threading.RLock()


class Delivery:
    def __init__(self, channel: Channel, message: Message) -> None:
        self.channel, self.message = channel, message
        self.checkpoint = Checkpoint(message.checkpoint)
        # Taken out, so that the next checkpoint removes it.
        self.unknown_since: int | None = self.checkpoint.state.pop("unknownSince", None)
        self.is_over = False
        self.waits = Waits()
        # With a cell, the worker's keeper sends the progress. Otherwise this event loop does.
        self.cell: Cell | None = None
        self._owns_cell = True
        self.loop = asyncio.get_running_loop()
        self._progress: Progress | None = None
        self._has_news = False
        self._reporter: asyncio.Task[None] | None = None
        self.commits: list[Callable[[], object]] = []
        self.output: Writer | None = None
        self.spool: Spool | None = None

    def job_timeout_s(self) -> float:
        """Returns the job's own timeout or its queue's, whichever is shorter."""
        text = self.message.properties.get(JOB_TIMEOUT_PROPERTY)
        usual_s = self.channel.job_timeout_s()
        if text is None or not text.isdecimal():
            return usual_s
        return min(float(text) / 1000, usual_s)

    def borrow(self, cell: Cell) -> None:
        """Uses the cell that another process has occupied, and will free."""
        self.cell, self._owns_cell = cell, False

    async def commit(self, is_blocking: bool) -> None:
        """Makes the job's own work durable. As hooks end, the innermost goes first."""
        for commit in reversed(self.commits):
            if not inspect.isawaitable(rest := commit()):
                continue
            if is_blocking:
                if inspect.iscoroutine(rest):
                    rest.close()
                raise TypeError("this job commits asynchronously; use job.asave and job.agather")
            await rest

    async def save(self, is_blocking: bool) -> StopReason | None:
        """Stores the checkpoint, through any outage. Returns the reason if the lease has ended."""
        if not self.is_over:
            await self.commit(is_blocking)
        channel = self.channel.twin(is_blocking)

        async def call() -> StopReason | None:
            if self.is_over:
                return "lost"
            return await self._extend(channel, {"checkpoint": self.checkpoint.text()})

        return await channel.repeat(call)

    def report_progress(self, progress: Progress) -> None:
        """May be called on any thread, and in a tight loop."""
        if cell := self.cell:
            handle, name = self.message.receipt_handle, self.message.delivery
            cell.board.write(cell.index, ProgressReport(cell.session, handle, name, progress))
            return
        self._progress = progress
        if not self._has_news:
            self._has_news = True
            notify(self.loop, self._start_reporter)

    def write(self, text: str) -> None:
        """May be called on any thread, and in a tight loop."""
        if not self.output:
            with first_write:
                if not (self.output or self.is_over):
                    self.output = Writer(self.channel, self.message, self.loop, self.spool)
        if self.output and not self.is_over:
            self.output.write(text)

    def take_over_output(self, sent_bytes: int, text: str) -> None:
        """Sends the text that a child had left at its death."""
        if text:
            self.output = Writer(self.channel, self.message, self.loop, sent_bytes=sent_bytes)
            self.output.write(text)

    def show_thread(self, thread: int) -> None:
        """Tells the keeper where the function runs, in case it blocks the worker."""
        if cell := self.cell:
            cell.board.set_thread(cell.index, thread)

    def end(self) -> None:
        self.is_over = True
        if self.cell and self._owns_cell:
            self.cell.board.mark(self.cell.index, FREE)
        self.cell = None
        if self._reporter:
            self._reporter.cancel()

    async def _extend(self, channel: Channel, fields: Fields) -> StopReason | None:
        message = self.message
        return await channel.report("extend", message.receipt_handle, message.delivery, fields)

    def _start_reporter(self) -> None:
        if not self.is_over and (not self._reporter or self._reporter.done()):
            self._reporter = asyncio.create_task(self._report_news())

    async def _report_news(self) -> None:
        while self._has_news:
            self._has_news = False
            with contextlib.suppress(Error):
                await self._extend(self.channel, {"progress": self._progress})
            await asyncio.sleep(PROGRESS_INTERVAL_S)
