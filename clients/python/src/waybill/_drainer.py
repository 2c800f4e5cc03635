"""The worker of a test."""

from dataclasses import dataclass, field

from . import _manage
from ._attempt import Attempt
from ._errors import Error
from ._feed import Feed
from ._worker import Limits, Worker

SKIP_ROUNDS_MAX = 100
# The server needs a moment to make a job ready whose delay has ended.
AFTER_SKIP_S = 2


@dataclass(kw_only=True)
class Drain:
    """One call of `Queue.drain`."""

    raises_errors: bool
    skips_delays: bool
    # The jobs that wait for children. They outlast the call, as those may have another queue.
    parents: set[str]
    ids: set[str] = field(default_factory=set)
    error: BaseException | None = None

    def count(self) -> int:
        """Returns the number of jobs that have run, or raises the error of one."""
        if self.error:
            raise self.error
        return len(self.ids)


class Drainer(Worker):
    """Runs one job at a time until none is ready."""

    def __init__(self, feed: Feed, drain: Drain) -> None:
        super().__init__([feed], Limits())
        self._feed, self._order = feed, drain
        self._foreign: set[str] = set()
        self._skip_rounds = 0

    async def _start(self) -> None:
        channel, parents = self._feed.channel, self._order.parents
        await self._load()
        await self._open(channel.timeout)
        has_news, wait_s = True, 0
        while not (self._is_draining or self._order.error):
            messages = await self._feed.session.receive(1, wait_s)
            wait_s = 0
            if messages:
                attempt = self._admit(self._feed, messages[0])
                await self._run(attempt)
                has_news = has_news or not attempt.awaits_children
            elif parents and has_news:
                has_news = False
                for id in parents:
                    await _manage.change(channel, "retry", {"id": id})
            elif self._order.skips_delays and await self._skip_delays():
                wait_s = AFTER_SKIP_S
            else:
                break
        self._drain()

    def _asks_for_next(self, feed: Feed) -> bool:
        return False  # Each job is received in `_start`, after a look at the one before.

    async def _run(self, attempt: Attempt) -> None:
        if self._order.raises_errors:
            attempt.on_error = self._keep_error
        await self._work_on(self._feed, attempt)
        self._order.ids.add(attempt.job.id)
        if attempt.awaits_children:
            self._order.parents.add(attempt.job.id)
        else:
            self._order.parents.discard(attempt.job.id)
        if attempt.is_left_to_others:
            self._foreign.add(attempt.job.id)

    def _keep_error(self, error: BaseException) -> None:
        self._order.error = error

    async def _skip_delays(self) -> bool:
        """Makes the delayed jobs of this queue's functions ready. Returns whether there was one."""
        channel, functions = self._feed.channel, self._feed.registry.functions
        excluded = self._order.parents | self._foreign
        delayed = [
            job.id
            for state in ("retrying", "scheduled")
            async for job in _manage.jobs(channel, {"state": state}, with_arguments=False)
            if job.function in functions and job.id not in excluded
        ]
        self._skip_rounds += bool(delayed)
        if self._skip_rounds > SKIP_ROUNDS_MAX:
            raise Error(
                f"job {delayed[0]} is delayed after {SKIP_ROUNDS_MAX} rounds of skipped delays; "
                "does a job snooze or send itself without end?"
            )
        for id in delayed:
            await _manage.end_delay(channel, id)
        return bool(delayed)
