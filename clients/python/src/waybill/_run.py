"""A job as its sender sees it."""

from __future__ import annotations

import contextlib
import math
from collections.abc import AsyncGenerator, Generator
from typing import TYPE_CHECKING, Generic, TypeVar, cast

from . import _join
from ._codec import as_json
from ._errors import Error, JobFailed, JobNotFound, Rejected
from ._transport import block
from ._wire import Duration, Fields, Status, read_status, seconds

if TYPE_CHECKING:
    from ._function import Function

R = TypeVar("R", covariant=True)


class Run(Generic[R]):
    """A job that was sent. `function.get(run.id)` finds it again in any process."""

    def __init__(self, function: Function[..., R], id: str) -> None:
        self.id = id
        self._function = function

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

    def status(self) -> Status:
        """Returns the job's status. Raises `JobNotFound`."""
        return read_status(self._found(block(self._look(is_blocking=True))))

    async def astatus(self) -> Status:
        """Like `status`, for asyncio."""
        return read_status(self._found(await self._look(is_blocking=False)))

    def cancel(self) -> bool:
        """Cancels the job and its children. Returns False if it has ended otherwise, or is gone."""
        return block(_join.cancel(self._function._channel(True), self.id))

    async def acancel(self) -> bool:
        """Like `cancel`, for asyncio."""
        return await _join.cancel(self._function._channel(False), self.id)

    def follow(self) -> Generator[Status, None, None]:
        """Yields the job's status at once and after each change. The last one is its end."""
        statuses = self._follow(is_blocking=True)
        try:
            while status := block(anext(statuses, None)):
                yield status
        finally:
            block(statuses.aclose())

    def afollow(self) -> AsyncGenerator[Status, None]:
        """Like `follow`, for `async for`."""
        return self._follow(is_blocking=False)

    async def _wait(self, timeout: Duration | None, is_blocking: bool) -> Fields | None:
        limit = math.inf if timeout is None else seconds(timeout)
        return await self._function._channel(is_blocking).wait(self.id, limit)

    async def _look(self, is_blocking: bool) -> Fields | None:
        channel = self._function._channel(is_blocking)
        return await channel.repeat(lambda: channel.status(self.id), channel.timeout)

    async def _follow(self, is_blocking: bool) -> AsyncGenerator[Status, None]:
        channel, last = self._function._channel(is_blocking), None
        try:
            async with contextlib.aclosing(channel.follow(self.id)) as jobs:
                async for job in jobs:
                    if (status := read_status(job)) != last:
                        yield (last := status)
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


class EndedRun(Run[R]):
    """A child whose end its join has read."""

    def __init__(self, function: Function[..., R], id: str, end: Fields | None) -> None:
        super().__init__(function, id)
        self._end = end

    async def _wait(self, timeout: Duration | None, is_blocking: bool) -> Fields | None:
        return self._end

    async def _look(self, is_blocking: bool) -> Fields | None:
        return self._end
