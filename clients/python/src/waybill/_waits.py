"""The joins of one run, and the rule that its code cannot swallow a wait."""

import asyncio
import contextlib
import threading
from collections.abc import Iterator

from ._outcomes import Snooze

AWAITED_MAX = 256
# A thread notices an interrupt only between two waits.
INTERRUPT_CHECK_S = 0.1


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
        # The joins that talk to the server under asyncio: the end of each, and if it has a list.
        self._flights: dict[asyncio.Event, bool] = {}
        # The end of each blocking join that has a list.
        self._blocking_flights: list[threading.Event] = []
        # The number of functions that are making the calls of a join.
        self.makers = 0
        # From then on, the job's code may take the wait for an answer, such as a child's failure.
        self.is_met = False
        # A task or timer that the run has created keeps its context, and may then serve others.
        self.is_reported = False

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
    def in_flight(self, has_list: bool) -> Iterator[None]:
        landed = asyncio.Event()
        self._flights[landed] = has_list
        try:
            yield
        finally:
            del self._flights[landed]
            landed.set()

    async def lull(self, is_patient: bool) -> None:
        """Returns when no join is in flight, and the answer of none has begun another.

        Without patience, only joins with a list count, since those surround no other join.
        """
        while True:
            flights = reversed(self._flights.items())
            last = next((end for end, has_list in flights if has_list or is_patient), None)
            if last is None:
                return
            await last.wait()

    @contextlib.contextmanager
    def in_blocking_flight(self, has_list: bool) -> Iterator[None]:
        landed = threading.Event()
        try:
            if has_list:
                self._blocking_flights.append(landed)
            yield
        finally:
            if landed in self._blocking_flights:
                self._blocking_flights.remove(landed)
            landed.set()

    def block_until_lull(self) -> None:
        """Returns when no other thread has a join with a list in flight."""
        while ends := self._blocking_flights.copy():
            ends[-1].wait(INTERRUPT_CHECK_S)

    @contextlib.contextmanager
    def making(self) -> Iterator[None]:
        self.makers += 1
        try:
            yield
        finally:
            self.makers -= 1
