"""A worker's concurrency."""

import asyncio
import sys
from collections import deque


class Slots:
    """Counts the jobs that may begin. `budget` bounds their number over the worker's life."""

    def __init__(self, size: int, budget: int | None = None) -> None:
        self.size = self._free = size
        self._budget = sys.maxsize if budget is None else budget
        self._turns: deque[asyncio.Future[None]] = deque()

    async def reserve(self, most: int) -> int:
        """Waits behind the earlier callers, and takes from 1 to `most` slots."""
        turns = self._turns
        count = 0 if turns else self.take(most)
        while not count:
            turn = asyncio.get_running_loop().create_future()
            turns.append(turn)
            try:
                await turn
                count = self.take(most)
            finally:
                turns.remove(turn)
                if turns:
                    self.release(0)
        return count

    def take(self, most: int) -> int:
        """Takes the slots that are free now, which may be none."""
        if self._free <= 0:
            return 0
        count = min(most, self._free, self._budget)
        self._free -= count
        self._budget -= count
        return count

    def exchange(self, finished: int, most: int) -> int:
        """Frees slots and takes up to `most`, ahead of the callers that wait."""
        self._free += finished
        count = self.take(most)
        self.release(0)
        return count

    def put_back(self, count: int) -> None:
        """Returns slots in which no job has begun."""
        if count:
            self._budget += count
            self.release(count)

    def release(self, count: int = 1) -> None:
        """Frees slots, and wakes the caller whose turn it is."""
        self._free += count
        if self._turns and self._free > 0 and self._budget and not self._turns[0].done():
            self._turns[0].set_result(None)

    def withdraw(self, count: int = 1) -> None:
        """Undoes a `release`, for a slot whose process is missing."""
        self._free -= count
