"""Schedules, which the server holds and fires."""

import asyncio
import contextlib
import os
from collections.abc import AsyncGenerator, Callable, Generator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Literal
from urllib.parse import quote, urlencode

import msgspec

from . import _manage
from ._call import Call, check_call
from ._channel import Channel
from ._cron import server_form
from ._errors import Error, Rejected, is_invalid, is_queue_missing
from ._transport import block
from ._wire import Fields, log, present

TICK_PROPERTY = "waybill-tick"
# The libraries of 0.4.0 stored each planned time as a job with this tag, up to a year ahead.
OLD_TICK_TAG = "waybill.tick"
LIST_INTERVAL_S, RETRY_S = 60, 10
PAGE_SCHEDULES = 500

Overlap = Literal["allow", "skip"]
Missed = Literal["latest", "all", "none"]


@dataclass(frozen=True, kw_only=True)
class Schedule:
    """A schedule as the server has it. The result of a change has nothing about jobs.

    Attributes:
        owner: Where it is defined: by a call or a command, in workers' code, or in a JobQueue.
        next: The next three planned times in UTC, unless it is paused.
        function: The name of the function that its jobs call.
        last_job: The id of its newest job.
        last_state: The state of that job, if the server still knows it.
        error: Why it is late.
    """

    name: str
    cron: str
    timezone: str
    overlap: Overlap
    missed: Missed
    paused: bool
    owner: Literal["api", "code", "operator"]
    next: list[datetime]
    function: str | None = None
    last_job: str | None = None
    last_state: str | None = None
    error: str | None = None


def read_schedule(fields: Fields) -> Schedule:
    last = fields.get("lastJob", {})
    names = ("name", "cron", "timezone", "overlap", "missed", "paused", "owner")
    return Schedule(
        **{name: fields[name] for name in names},
        next=[datetime.fromtimestamp(ms / 1000, UTC) for ms in fields["next"]],
        function=fields.get("job", {}).get("tag"),
        last_job=last.get("messageId"),
        last_state=last.get("state"),
        error=fields.get("error"),
    )


def read_time(text: str) -> datetime:
    return datetime.fromisoformat(text).astimezone(UTC)


def settings_of(
    queue: str, cron: str, call: Call[object], zone: str, overlap: Overlap, missed: Missed
) -> Fields:
    """Checks what needs no server, and returns the definition as the server takes it."""
    check_call(call)
    job = call._message
    if (other := call._function._queue.name) != queue:
        raise ValueError(f"the function belongs to queue {other}; schedule it there")
    if overlap not in ("allow", "skip") or missed not in ("latest", "all", "none"):
        raise ValueError("overlap must be allow or skip, and missed latest, all or none")
    if overlap == "skip" and (missed == "all" or "uniqueKey" in job):
        raise ValueError('overlap="skip" would defeat missed="all" or a unique_key; choose one')
    if "messageId" in job:
        raise ValueError("a schedule gives each job an id; leave out the option id")
    if len(cron.split()) != 5:
        raise ValueError(f"{cron!r} needs five fields: minute, hour, day, month, weekday")
    cron = server_form(cron)
    return {"cron": cron, "timezone": zone, "overlap": overlap, "missed": missed, "job": job}


async def call(channel: Channel, method: str, path: str, body: Fields | None = None) -> Fields:
    """Makes one try. As a send does, it creates a queue that is missing."""
    await channel.declare()
    data = b"" if body is None else msgspec.json.encode(body)
    try:
        path = f"queues/{channel.queue.name}/schedules{path}"
        return await channel.transport.call(method, path, data)
    except Rejected as error:
        if is_queue_missing(error):
            raise channel._note_missing(error) from None
        raise


async def declare(channel: Channel, schedules: Mapping[str, Fields], **more: Any) -> list[str]:
    """Makes one try to state all schedules of this code, and returns the server's warnings."""
    listed = [{"name": name, "settings": settings} for name, settings in schedules.items()]
    return list((await call(channel, "PUT", "", {"schedules": listed, **more}))["warnings"])


async def keep_declared(
    channel: Channel,
    schedules: Mapping[str, Fields],
    worker: str,
    is_draining: asyncio.Event,
    has_tried: asyncio.Event,
    has_news: asyncio.Event,
) -> None:
    """Repeats a worker's list. An empty one matters too: it ends the schedules of older code.

    A worker may finish its last job hours after a deploy, so it withdraws its list when it drains.
    `has_news` is set at the drain, and when a broken stream is open again.
    """
    is_start = True
    are_settings_due = False
    logged: list[str] = []
    while not is_draining.is_set():
        pause_s = LIST_INTERVAL_S
        try:
            warnings = await declare(channel, schedules, start=is_start, worker=worker)
            is_start = False
        except Error as error:
            # A later list is the same, so only a change at the server can have made it invalid.
            if schedules and is_start and isinstance(error, Rejected) and is_invalid(error):
                raise
            warnings = []
            if schedules:
                warnings = [
                    f"cannot state the schedules of {channel.queue.name}: {error}; retrying"
                ]
                pause_s = RETRY_S
        for warning in warnings:
            if warning not in logged:
                log.warning("%s", warning)
        logged = warnings
        has_tried.set()
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(has_news.wait(), RETRY_S if are_settings_due else pause_s)
            has_news.clear()
            are_settings_due = True
        # The server may have lost its data, and a sender may have created the queue again.
        if are_settings_due and not is_draining.is_set():
            are_settings_due = not await channel.restate()
    has_tried.set()
    await announce_drain(channel, worker)


async def announce_drain(channel: Channel, worker: str) -> None:
    """Makes one try to withdraw a worker's list, after which views show the worker as draining."""
    # Without this call, the list ends with the session, or when the next one is overdue.
    with contextlib.suppress(Error):
        await declare(channel, {}, worker=worker, leave=True)


class Schedules:
    """The schedules of a queue. Any process can change them, and they fire without a worker.

    `pause`, `resume` and `run` raise `Rejected` with the code `SCHEDULE_NOT_FOUND` for an unknown
    name. `put` and `delete` raise `SCHEDULE_CONFLICT` for a schedule of code or of a JobQueue.
    """

    def __init__(self, queue: str, channel: Callable[[bool], Channel]) -> None:
        self._queue = queue
        self._channel = channel

    def put(
        self,
        name: str,
        cron: str,
        call: Call[object],
        *,
        timezone: str = "UTC",
        overlap: Overlap = "allow",
        missed: Missed = "latest",
        paused: bool | None = None,
    ) -> Schedule:
        """Creates or replaces a schedule. It lasts until it is deleted.

        The arguments are those of `Queue.schedule`. Without `paused`, a pause stays as it is.
        """
        settings = settings_of(self._queue, cron, call, timezone, overlap, missed)
        return block(self._put(True, name, settings, paused))

    async def aput(
        self,
        name: str,
        cron: str,
        call: Call[object],
        *,
        timezone: str = "UTC",
        overlap: Overlap = "allow",
        missed: Missed = "latest",
        paused: bool | None = None,
    ) -> Schedule:
        """Like `put`, for asyncio."""
        settings = settings_of(self._queue, cron, call, timezone, overlap, missed)
        return await self._put(False, name, settings, paused)

    def get(self, name: str) -> Schedule | None:
        """Returns a schedule, or None if there is none of this name."""
        return block(self._get(True, name))

    async def aget(self, name: str) -> Schedule | None:
        """Like `get`, for asyncio."""
        return await self._get(False, name)

    def list(self) -> Generator[Schedule]:
        """Yields all schedules by name, also those of code and of a JobQueue."""
        return _manage.iterate(self._list(True))

    def alist(self) -> AsyncGenerator[Schedule]:
        """Like `list`, for `async for`."""
        return self._list(False)

    def pause(self, name: str) -> Schedule:
        """Lets the planned times pass without a job."""
        return block(self._change(True, name, "/pause"))

    async def apause(self, name: str) -> Schedule:
        """Like `pause`, for asyncio."""
        return await self._change(False, name, "/pause")

    def resume(self, name: str) -> Schedule:
        """Sends jobs again, from the next planned time on."""
        return block(self._change(True, name, "/resume"))

    async def aresume(self, name: str) -> Schedule:
        """Like `resume`, for asyncio."""
        return await self._change(False, name, "/resume")

    def run(self, name: str) -> str:
        """Sends the job now, and returns its id. The planned times stay as they are.

        With `overlap="skip"`, it returns the id of an unfinished job instead, if there is one.
        """
        return block(self._run(True, name))

    async def arun(self, name: str) -> str:
        """Like `run`, for asyncio."""
        return await self._run(False, name)

    def delete(self, name: str) -> bool:
        """Deletes a schedule, and none of its jobs. Returns False if there was none."""
        return block(self._delete(True, name))

    async def adelete(self, name: str) -> bool:
        """Like `delete`, for asyncio."""
        return await self._delete(False, name)

    async def _ask(
        self, is_blocking: bool, method: str, name: str, verb: str = "", body: Fields | None = None
    ) -> Fields:
        if not isinstance(name, str) or not name:
            raise TypeError(f"the name of a schedule must be a text, not {name!r}")
        channel = self._channel(is_blocking)
        path = f"/{quote(name, safe='')}{verb}"
        return await channel.repeat(lambda: call(channel, method, path, body), channel.timeout)

    async def _put(
        self, is_blocking: bool, name: str, settings: Fields, paused: bool | None
    ) -> Schedule:
        body = settings | present(paused=paused)
        return read_schedule(await self._ask(is_blocking, "PUT", name, "", body))

    async def _change(self, is_blocking: bool, name: str, verb: str) -> Schedule:
        return read_schedule(await self._ask(is_blocking, "POST", name, verb))

    async def _delete(self, is_blocking: bool, name: str) -> bool:
        return bool((await self._ask(is_blocking, "DELETE", name))["deleted"])

    async def _get(self, is_blocking: bool, name: str) -> Schedule | None:
        try:
            return read_schedule(await self._ask(is_blocking, "GET", name))
        except Rejected as error:
            if error.code == "SCHEDULE_NOT_FOUND":
                return None
            raise

    async def _run(self, is_blocking: bool, name: str) -> str:
        # With its own id, a repeated call sends no second job.
        body = {"messageId": os.urandom(16).hex()}
        return str((await self._ask(is_blocking, "POST", name, "/run", body))["messageId"])

    async def _list(self, is_blocking: bool) -> AsyncGenerator[Schedule]:
        channel = self._channel(is_blocking)
        cursor = None

        async def ask() -> Fields:
            query = urlencode(present(max=PAGE_SCHEDULES, cursor=cursor))
            return await call(channel, "GET", f"?{query}")

        while True:
            page = await channel.repeat(ask, channel.timeout)
            for fields in page["schedules"]:
                yield read_schedule(fields)
            if not (cursor := page.get("next")):
                return
