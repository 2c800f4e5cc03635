"""The queues of a worker, and the loop that receives their jobs."""

import math
import time
from collections.abc import Callable
from dataclasses import dataclass

from ._channel import POLL_S, Channel
from ._errors import Unavailable
from ._message import Message
from ._registry import Registry
from ._session import Session, new_attempt_id
from ._slots import Slots
from ._threads import Threads

# The most that the server puts into one response.
RECEIVE_JOBS = 32
# The longest poll of sessions at different servers, which have to take turns at their slots.
TURN_S = 0.25
# The longest poll of a worker that ends once its queues are empty.
EMPTY_S = 1


@dataclass(eq=False)
class Feed:
    """One queue of a worker. Several feeds may have the same session, slots and threads."""

    channel: Channel
    registry: Registry
    session: Session
    slots: Slots
    threads: Threads


class Receiver:
    """Passes on jobs until it is closed. Each has a slot."""

    def __init__(self, feeds: list[Feed], begin: Callable[[Feed, Message], None]) -> None:
        self._feeds = {(feed.session, feed.channel.queue.name): feed for feed in feeds}
        self._begin = begin
        self.slots_by_session = {feed.session: feed.slots for feed in feeds}
        self.takes_turns = len(set(self.slots_by_session.values())) < len(self.slots_by_session)
        self._received_at = -math.inf
        self.is_open = True
        # If set, it is called with the time at which a poll began that has found no job.
        self.on_empty: Callable[[Session, float], None] | None = None

    async def run(self, session: Session) -> None:
        slots, attempt_id = self.slots_by_session[session], new_attempt_id()
        failed_at: float | None = None
        # A drain lets a poll end, and repeats one that has failed: its jobs would stay leased.
        while (count := await slots.reserve(RECEIVE_JOBS)) and (self.is_open or failed_at):
            began_at = time.monotonic()
            try:
                messages = await session.try_receive(count, self._wait_s(), attempt_id)
            except Unavailable as error:
                slots.put_back(count)
                failed_at = failed_at or time.monotonic()
                await session.transport.pause(error, failed_at)
                continue
            attempt_id, failed_at = new_attempt_id(), None
            slots.put_back(count - len(messages))
            if messages:
                self._received_at = time.monotonic()
            elif self.on_empty:
                self.on_empty(session, began_at)
            self.pass_on(session, messages)

    def pass_on(self, session: Session, messages: list[Message]) -> None:
        for message in messages:
            self._begin(self._feeds[session, message.topic], message)

    def _wait_s(self) -> float:
        if not self.takes_turns:
            return EMPTY_S if self.on_empty else POLL_S
        # An empty server must not keep the slots from one that has jobs.
        return 0 if time.monotonic() - self._received_at < TURN_S else TURN_S
