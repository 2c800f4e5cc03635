"""A job as its sender sees it."""

import contextlib
import functools
import math
import time
from collections.abc import AsyncGenerator, Generator
from typing import Any, cast

from . import _arrival, _manage, _output
from ._call import Definition
from ._channel import LAST_LOOK_S, Channel, check_repeat, timed_out
from ._codec import as_json
from ._errors import Error, JobFailed, JobNotFound, Rejected, Unavailable
from ._output import Output
from ._transport import block
from ._wire import Duration, Fields, Status, read_status, seconds


class Run[R]:
    """A job that was sent. `function.get(run.id)` finds it again in any process."""

    def __init__(self, function: Definition[R], id: str) -> None:
        self.id = id
        self._function = function
        # The time of a send in a transaction, until the server is known to have the job.
        self._sent_s = _arrival.sent_at(id)
        # Whether a job of another function may have this id, so that the relay rejects the send.
        self._may_conflict = False

    def __repr__(self) -> str:
        return f"<Run {self.id} of {self._function._name}>"

    def result(self, timeout: Duration | None = None) -> R:
        """Waits for the job's end, also through outages, and returns its result.

        Raises `JobFailed` after any end but a success, `JobNotFound`, or `TimeoutError`.
        """
        return self._read_result(block(self._wait(timeout, is_blocking=True)))

    async def aresult(self, timeout: Duration | None = None) -> R:
        """Like `result`, for asyncio."""
        return self._read_result(await self._wait(timeout, is_blocking=False))

    def status(self, *, arguments: bool = False) -> Status:
        """Returns the job's status, on request with its arguments. Raises `JobNotFound`."""
        return block(self._status(arguments, is_blocking=True))

    async def astatus(self, *, arguments: bool = False) -> Status:
        """Like `status`, for asyncio."""
        return await self._status(arguments, is_blocking=False)

    def retry(self) -> bool:
        """Ends the job's backoff, snooze or delay now. Returns False if it waits for none."""
        return block(self._retry(is_blocking=True))

    async def aretry(self) -> bool:
        """Like `retry`, for asyncio."""
        return await self._retry(is_blocking=False)

    def redrive(self) -> bool:
        """Begins a failed or expired job again. Returns False for any other."""
        return block(self._redrive(is_blocking=True))

    async def aredrive(self) -> bool:
        """Like `redrive`, for asyncio."""
        return await self._redrive(is_blocking=False)

    def cancel(self) -> bool:
        """Cancels the job and its children. Returns False if it had already ended, or is gone."""
        return block(self._cancel(is_blocking=True))

    async def acancel(self) -> bool:
        """Like `cancel`, for asyncio."""
        return await self._cancel(is_blocking=False)

    def follow(self) -> Generator[Status]:
        """Yields the job's status at once and after each change. The last one is its end."""
        return _manage.iterate(self._follow(is_blocking=True))

    def afollow(self) -> AsyncGenerator[Status]:
        """Like `follow`, for `async for`."""
        return self._follow(is_blocking=False)

    def output(self, *, follow: bool = True, after: str | None = None) -> Generator[Output]:
        """Yields what the job has written, and then what it writes, until it has ended.

        Without `follow`, it ends after what is stored. `after` is the cursor of an earlier part.
        """
        return _manage.iterate(self._output(follow, after, is_blocking=True))

    def aoutput(self, *, follow: bool = True, after: str | None = None) -> AsyncGenerator[Output]:
        """Like `output`, for `async for`."""
        return self._output(follow, after, is_blocking=False)

    def _channel(self, is_blocking: bool) -> Channel:
        if not self.id:
            raise Error(
                "a job with a unique key has no id if it is sent in a transaction, because an "
                "unfinished job may stand in for it; use the option id instead"
            )
        return self._function._channel(is_blocking)

    async def _arrived(self, is_blocking: bool, patience: float | None = None) -> Channel:
        """Returns the channel once no relay has to send the job any more."""
        channel = self._channel(is_blocking)
        if _arrival.is_expected(self._sent_s):
            await _arrival.arrive(channel, self.id, patience or channel.timeout)
            self._sent_s = None
        await self._check_function(channel, patience or channel.timeout)
        return channel

    async def _check_function(self, channel: Channel, patience: float) -> None:
        """Raises `Rejected`, as a direct send does, if the id belongs to another function's job."""
        if not self._may_conflict:
            return
        timeout = min(channel.timeout, patience + LAST_LOOK_S)
        if job := await channel.repeat(lambda: channel.record(self.id, False, timeout), patience):
            check_repeat(job, self._function._name)
            self._may_conflict = False

    async def _retry(self, is_blocking: bool) -> bool:
        return await _manage.end_delay(await self._arrived(is_blocking), self.id)

    async def _cancel(self, is_blocking: bool) -> bool:
        return await (await self._arrived(is_blocking)).cancel_unfinished(self.id)

    async def _status(self, with_arguments: bool, is_blocking: bool) -> Status:
        channel = await self._arrived(is_blocking)
        if with_arguments:
            job = await _manage.read_record(channel, self.id)
        else:
            job = await self._look(is_blocking)
        return read_status(self._found(job))

    async def _redrive(self, is_blocking: bool) -> bool:
        channel = await self._arrived(is_blocking)
        return await _manage.change(channel, "redrive", {"id": self.id}) > 0

    async def _wait(self, timeout: Duration | None, is_blocking: bool) -> Fields | None:
        limit = math.inf if timeout is None else seconds(timeout)
        channel = self._channel(is_blocking)
        is_expected = _arrival.is_expected(self._sent_s)
        if not is_expected and not self._may_conflict:
            return await channel.wait(self.id, limit)
        deadline = time.monotonic() + limit

        async def look() -> Fields | None:
            try:
                await self._check_function(channel, max(deadline - time.monotonic(), 0))
            except Unavailable as error:
                raise timed_out(self.id, limit) from error
            if self._may_conflict:
                return None
            return await channel.wait(self.id, max(deadline - time.monotonic(), 0))

        if not is_expected:
            return await look()
        end = await _arrival.look_until(channel, self.id, look, min(limit, _arrival.AGE_MAX_S))
        if end is None and limit <= _arrival.AGE_MAX_S:
            raise TimeoutError(
                f"job {self.id} has not reached the server within {limit:g} s: {_arrival.CAUSES}"
            )
        self._sent_s = None
        return end

    async def _look(self, is_blocking: bool) -> Fields | None:
        channel = self._function._channel(is_blocking)
        return await channel.repeat(lambda: channel.status(self.id), channel.timeout)

    async def _follow(self, is_blocking: bool) -> AsyncGenerator[Status]:
        channel, last = await self._arrived(is_blocking, _arrival.AGE_MAX_S), None
        try:
            async with contextlib.aclosing(channel.follow(self.id)) as jobs:
                async for job in jobs:
                    if (status := read_status(job)) != last:
                        yield (last := status)
        except Rejected as error:
            if error.code.endswith("NOT_FOUND"):
                raise JobNotFound(str(error)) from None
            raise

    async def _output(
        self, follows: bool, after: str | None, is_blocking: bool
    ) -> AsyncGenerator[Output]:
        channel = await self._arrived(is_blocking, _arrival.AGE_MAX_S if follows else None)
        parts = _output.read(channel, self.id, follows, after or "")
        try:
            async with contextlib.aclosing(parts):
                async for part in parts:
                    yield part
        except Rejected as error:
            if error.code.endswith("NOT_FOUND"):
                raise JobNotFound(str(error)) from None
            raise

    def _found(self, job: Fields | None) -> Fields:
        if job is None:
            raise JobNotFound(
                f"queue {self._function._queue.name} has no job {self.id}: "
                "the id is wrong, or the job was purged or is past its retention"
            )
        return job

    def _read_result(self, end: Fields | None) -> R:
        job, codec = self._found(end), self._function._signature.result
        if job["state"] != "succeeded":
            raise JobFailed(read_status(job))
        if codec.annotation is type(None):
            return cast(R, None)
        if job.get("detailsHidden"):
            group = self._function._queue.name
            raise Rejected(f"reading a result needs the permission for group {group}", "FORBIDDEN")
        if "endedAt" not in job:
            raise JobNotFound(f"job {self.id} has succeeded, but its result is no longer stored")
        try:
            return cast(R, codec.load(as_json(job.get("result", job.get("resultBase64"))).encode()))
        except ValueError as error:
            name = self._function._name
            raise Error(f"the result of {self.id} differs from {name}'s type: {error}") from error


class Child[R](Run[R]):
    """An ended job of `Job.gather`, with its call.

    Attributes:
        function: The name of its function.
    """

    def __init__(self, function: Definition[R], body: str, end: Fields) -> None:
        super().__init__(function, end["messageId"])
        self.function = function._name
        self._body, self._end = body, end

    @functools.cached_property
    def arguments(self) -> dict[str, Any]:
        """Those that its call has given, by name."""
        return self._function._signature.load_earlier_arguments(self._body)

    async def _wait(self, timeout: Duration | None, is_blocking: bool) -> Fields | None:
        return self._end

    async def _look(self, is_blocking: bool) -> Fields | None:
        return self._end
