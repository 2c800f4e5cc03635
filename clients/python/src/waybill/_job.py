"""A job as its function sees it."""

import asyncio
import functools
import inspect
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime
from typing import Any

from . import _join
from ._board import Progress
from ._call import Call, Definition, Relative, definitions
from ._channel import Channel
from ._codec import Checkpoint
from ._delivery import Delivery
from ._hooks import read_metadata
from ._outcomes import Stopped, describe
from ._run import Child
from ._signature import Signature
from ._transport import block
from ._wire import Fields, check_name, log, printable
from ._wire import StopReason as StopReason


class Job:
    """The first argument of a job's function. One that you create, for a test, needs no server.

    Attributes:
        id: The same in every attempt.
        function: The name of its function.
        attempt: From 1.
        is_last_attempt: Whether no retry follows a failure of this attempt.
        metadata: What the sender has added beside the arguments.
        tenant: The sender's option.
        tick: The planned time in UTC, if a schedule has sent the job.
    """

    def __init__(
        self,
        *,
        id: str = "test",
        attempt: int = 1,
        tenant: str | None = None,
        tick: datetime | None = None,
        checkpoint: object = None,
        function: str = "test",
        is_last_attempt: bool = False,
        metadata: Mapping[str, str] | None = None,
    ) -> None:
        self.id, self.attempt, self.tenant, self.tick = id, attempt, tenant, tick
        self.function, self.is_last_attempt = function, is_last_attempt
        self.metadata = dict(metadata) if metadata else {}
        self._stopping: StopReason | None = None
        # A job that knows of its stop is cleaning up, so its worker leaves it more time.
        self._knows_of_stop = False
        self._delivery: Delivery | None = None
        if checkpoint is not None:
            self._checkpoint.set(checkpoint)

    @classmethod
    def _receive(cls, delivery: Delivery) -> Job:
        message = delivery.message
        properties = message.properties
        job = cls(
            id=message.message_id,
            attempt=message.delivery_attempt,
            tenant=properties.get("tenant"),
            function=message.tag,
            is_last_attempt=message.last_attempt,
            metadata=read_metadata(properties) if properties else None,
        )
        job._delivery, job._checkpoint = delivery, delivery.checkpoint
        return job

    def __repr__(self) -> str:
        return f"<Job {self.id}, attempt {self.attempt}>"

    @functools.cached_property
    def _checkpoint(self) -> Checkpoint:
        """A job from a server has that of its delivery instead."""
        return Checkpoint()

    @property
    def stopping(self) -> StopReason | None:
        """Why the job must stop, or None."""
        if reason := self._stopping:
            self._knows_of_stop = True
        return reason

    @stopping.setter
    def stopping(self, reason: StopReason | None) -> None:
        self._stopping = reason

    @property
    def checkpoint(self) -> Any:
        """The value that this or an earlier attempt has saved last, as plain data, or None."""
        return self._checkpoint.load()

    def save(self, value: object) -> None:
        """Stores a durable checkpoint of up to 8 KiB, then raises `Stopped` if `stopping`."""
        self._raise_if_waiting()
        self._checkpoint.set(value)
        block(self._store(is_blocking=True))

    async def asave(self, value: object) -> None:
        """Like `save`, for asyncio."""
        self._raise_if_waiting()
        self._checkpoint.set(value)
        await self._store(is_blocking=False)

    def before_save(self, commit: Callable[[], object]) -> None:
        """Lets a hook commit its transaction before each checkpoint, and before `gather` sends.

        If `commit` raises, nothing is stored. For `asave` and `agather`, it may be an `async def`.
        """
        if self._delivery:
            self._delivery.commits.append(commit)

    def progress(self, fraction: float | None = None, text: str = "") -> None:
        """Reports a fraction from 0 to 1 and a line of text, in the background."""
        if self._delivery:
            fraction = None if fraction is None else float(fraction)
            if fraction is not None and fraction >= 2:
                warn_of_range(self.function)
                fraction = None  # A percentage would show the job as done.
            self._delivery.report_progress(Progress(fraction, printable(text[:256])))

    def write(self, text: str) -> None:
        """Adds text to the job's output, in the background. Long output loses its middle."""
        if self._delivery:
            self._delivery.write(str(text))

    def flush(self) -> None:
        """Does nothing, since text is sent by itself. `print(file=job, flush=True)` calls it."""

    def gather[R](
        self, name: str, calls: Iterable[Call[R]] | Callable[[], Iterable[Call[R]]]
    ) -> list[Child[R]]:
        """Sends each call once, and returns the child of each when all have ended.

        Until then it snoozes this job, whose function later runs again from its top. That run must
        pass the same calls, in any order. For a list that changes, pass a function that makes the
        calls; only the first run calls it. `name` tells the joins of one job apart.
        """
        return block(self._gather(name, calls, is_blocking=True))

    async def agather[R](
        self, name: str, calls: Iterable[Call[R]] | _join.MakeCalls[R]
    ) -> list[Child[R]]:
        """Like `gather`, for asyncio. The function that makes the calls may be an `async def`."""
        return await self._gather(name, calls, is_blocking=False)

    def _raise_if_waiting(self) -> None:
        if self._delivery:
            self._delivery.waits.raise_if_met()

    async def _store(self, is_blocking: bool) -> None:
        if self._delivery and (reason := await self._delivery.save(is_blocking)):
            self.stopping = self.stopping or reason
        if self.stopping:
            raise Stopped(self.stopping)

    async def _gather[R](
        self, name: str, given: Iterable[Call[R]] | _join.MakeCalls[R], is_blocking: bool
    ) -> list[Child[R]]:
        self._raise_if_waiting()
        check_name(name)
        calls = given if callable(given) else _join.check(given)
        if not self._delivery:
            if callable(calls):
                calls = await _join.make_calls(calls, is_blocking)
            prefix = _join.prefix_of(self.id, name)
            ends = [
                await self._run_here(f"{prefix}/{index}", call, is_blocking)
                for index, call in enumerate(calls)
            ]
            return children_of(calls, ends)
        if calls and self.stopping:
            raise Stopped(self.stopping)
        join = _join.Join(self._delivery, name, calls, is_blocking)
        try:
            ends = await join.run()
        except Stopped as stop:
            self.stopping = self.stopping or stop.args[0]
            raise
        if not callable(calls):
            return children_of(calls, ends)
        function_of = functools.cache(functools.partial(relative, join.channel))
        return [
            Child(function_of(end["topic"], end["message"]["tag"]), end["message"]["body"], end)
            for end in ends
        ]

    async def _run_here[R](self, id: str, call: Call[R], is_blocking: bool) -> Fields:
        child = Job(
            id=id,
            tenant=call._message.get("tenant", self.tenant),
            function=call._function._name,
            metadata=read_metadata(call._message.get("properties", {})),
        )
        end = {"messageId": id, "tag": child.function, "attempts": 1, "endedAt": 0}
        try:
            if inspect.iscoroutine(result := call._function._bind(child, call._message["body"])()):
                result = asyncio.run(result) if is_blocking else await result
            text = call._function._signature.dump_result(result)
            return end | {"state": "succeeded", "result": text}
        except Exception as error:
            return end | {"state": "failed", "error": describe(error)}


def children_of[R](calls: list[Call[R]], ends: list[Fields]) -> list[Child[R]]:
    pairs = zip(calls, ends, strict=True)
    return [Child(call._function, call._message["body"], end) for call, end in pairs]


def relative(channel: Channel, queue: str, tag: str) -> Definition[Any]:
    """Returns the function of a child whose call an earlier run of its parent may have made."""

    def untyped(job: Job) -> Any: ...

    known = definitions.get((queue, tag))
    return Relative(channel, queue, known._signature if known else Signature(untyped, tag, Job))


@functools.cache  # once for each function
def warn_of_range(function: str) -> None:
    log.warning("%s reports a percentage, which is not shown; divide it by 100", function)
