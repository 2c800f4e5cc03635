"""Receives the jobs of one queue, as far as the worker has slots for them."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from ._channel import POLL_S, Channel
from ._message import Message
from ._registry import Registry
from ._session import Session
from ._slots import Slots
from ._threads import Threads

# The most that the server puts into one response.
RECEIVE_JOBS = 32
# Beside other queues, a poll may outlast the free slot for which it began, so it is short.
SHARED_POLL_S = 4
# How long a job that such a poll has brought waits for a slot, before other workers get it.
SLOT_WAIT_S = 0.25
# How long a queue whose server is slow or down keeps slots from the other queues.
RESERVE_S = 1


@dataclass(eq=False)
class Feed:
    """One queue of a worker. Several feeds may have the same slots and threads."""

    channel: Channel
    registry: Registry
    session: Session
    slots: Slots
    threads: Threads
    is_open: bool = True

    async def receive_alone(self, begin: Callable[[Message], None]) -> None:
        """Passes on jobs until the feed is closed. Each has a slot."""
        while self.is_open:
            count = await self.slots.reserve(RECEIVE_JOBS)
            if not self.is_open:
                return
            # A drain lets this poll end: the jobs of an aborted one would stay with the session.
            messages = await self.channel.receive(self.session.name, count, POLL_S)
            self.slots.put_back(count - len(messages))
            for message in messages:
                begin(message)

    async def receive_in_turns(
        self, begin: Callable[[Message], None], give_back: Callable[[Message], None]
    ) -> None:
        """Like `receive_alone`, for slots that other feeds use too.

        The server has no receive for several queues. So the poll of an empty queue reserves no
        slot, which would be idle while another queue has jobs.
        """
        is_empty = False
        while self.is_open:
            if is_empty and self.slots.has_room():
                messages = await self.channel.receive(self.session.name, 1, SHARED_POLL_S)
            else:
                messages = await self._take_turn()
            is_empty = not messages
            deadline = asyncio.get_running_loop().time() + SLOT_WAIT_S
            for message in messages:
                if self.slots.take(1) or await self._wait_for_slot(deadline):
                    begin(message)
                else:
                    give_back(message)

    async def _take_turn(self) -> list[Message]:
        """Returns the jobs that are ready. Their slots stay free up to the caller's next wait."""
        reserved = count = await self.slots.reserve(RECEIVE_JOBS)

        def put_back() -> None:
            nonlocal reserved
            self.slots.put_back(reserved)
            reserved = 0

        timer = asyncio.get_running_loop().call_later(RESERVE_S, put_back)
        try:
            return await self.channel.receive(self.session.name, count, 0) if self.is_open else []
        finally:
            timer.cancel()
            put_back()

    async def _wait_for_slot(self, deadline: float) -> bool:
        reserving = asyncio.create_task(self.slots.reserve(1, goes_first=True))
        try:
            await asyncio.wait([reserving], timeout=deadline - asyncio.get_running_loop().time())
        finally:
            has_slot = not reserving.cancel()
        return has_slot
