"""The joins of one run, and the rule that its code cannot swallow a wait."""

import asyncio
import contextlib
from collections.abc import Iterator

from ._outcomes import Snooze

AWAITED_MAX = 256


class Waiting(Snooze):
    """The snooze of a parent."""

    def __init__(self, joins: list[str]) -> None:
        super().__init__(0)
        self._nack = {"until": {"children": joins}}

    def __str__(self) -> str:
        return "the job runs again when its children have ended; let this exception pass"


class Waits:
    def __init__(self) -> None:
        # By the join's name: a value that differs if its calls do.
        self.shapes: dict[str, object] = {}
        self._unfinished: list[str] = []
        # The number of joins that talk to the server under asyncio, and the end of the last.
        self._flights = 0
        self._landed: asyncio.Event | None = None
        # The number of functions that are making the calls of a join.
        self.makers = 0
        # From then on, the job's code may take the wait for an answer, such as a child's failure.
        self.is_met = False

    def add_unfinished(self, name: str) -> None:
        if name not in self._unfinished and len(self._unfinished) < AWAITED_MAX:
            self._unfinished.append(name)

    def meet(self) -> Waiting:
        """Returns the wait, which the caller raises. It is now the outcome of the run."""
        self.is_met = True
        return Waiting(self._unfinished.copy())

    def raise_if_met(self) -> None:
        if self.is_met:
            raise self.meet()

    @contextlib.contextmanager
    def in_flight(self) -> Iterator[None]:
        landed = self._landed = self._landed or asyncio.Event()
        self._flights += 1
        try:
            yield
        finally:
            self._flights -= 1
            if not self._flights:
                self._landed = None
                landed.set()

    async def lull(self) -> None:
        """Returns when no join is in flight, and the answer of none has begun another."""
        while self._landed:
            await self._landed.wait()

    @contextlib.contextmanager
    def making(self) -> Iterator[None]:
        self.makers += 1
        try:
            yield
        finally:
            self.makers -= 1
