"""A worker's concurrency, at which its queues take turns."""

import asyncio
import math
from collections import deque


class Slots:
    """Counts the jobs that may begin. `budget` bounds their number over the worker's life."""

    def __init__(self, size: int, budget: float = math.inf) -> None:
        self.size = self._free = size
        self._budget = budget
        self._turns: deque[asyncio.Event] = deque()

    async def reserve(self, most: int, goes_first: bool = False) -> int:
        """Waits behind the earlier callers, and takes from 1 to `most` slots."""
        if self._turns or not self._available():
            turn = asyncio.Event()
            self._turns.insert(0 if goes_first else len(self._turns), turn)
            try:
                while self._turns[0] is not turn or not self._available():
                    turn.clear()
                    await turn.wait()
            finally:
                self._turns.remove(turn)
                self._wake()
        return self.take(most)

    def take(self, most: int) -> int:
        """Takes the slots that are free now, which may be none."""
        count = min(most, self._available())
        self._free -= count
        self._budget -= count
        return count

    def put_back(self, count: int) -> None:
        """Returns slots in which no job has begun."""
        self._budget += count
        self.release(count)

    def release(self, count: int = 1) -> None:
        self._free += count
        self._wake()

    def withdraw(self, count: int = 1) -> None:
        """Undoes a `release`, for a slot whose process is missing."""
        self._free -= count

    def has_room(self) -> bool:
        return self._available() > 0

    def _available(self) -> int:
        return int(max(min(self._free, self._budget), 0))

    def _wake(self) -> None:
        if self._turns and self._available():
            self._turns[0].set()
