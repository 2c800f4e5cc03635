"""The text that a job writes: sends it in the background, and reads it."""

import asyncio
import contextlib
import threading
from collections.abc import AsyncGenerator
from dataclasses import dataclass
from urllib.parse import quote

from ._channel import LAST_LOOK_S, Channel
from ._errors import Error
from ._message import Message
from ._spool import SLACK_LENGTH, START_LENGTH, TAIL_LENGTH, Spool
from ._threads import notify
from ._wire import Fields, log, printable

PAUSE_S = 0.2
CALL_CHARACTERS = 256 << 10
WAIT_S = 10


@dataclass(frozen=True, kw_only=True)
class Output:
    """A part of what a job has written.

    Attributes:
        text: One or more writes.
        attempt: The attempt that has written it.
        first: Whether the function has begun again here, and may repeat what it wrote before.
        gap: Whether text before this part is missing.
        cursor: The value of `after` for the output that follows.
    """

    text: str
    attempt: int
    first: bool
    gap: bool
    cursor: str


class Writer:
    """Collects the text of one delivery on any thread, and sends it on the worker's loop.

    Once the server has refused text, only the tail is collected, and sent at the job's end.
    """

    def __init__(
        self,
        channel: Channel,
        message: Message,
        loop: asyncio.AbstractEventLoop,
        spool: Spool | None = None,
        sent_bytes: int = 0,
    ) -> None:
        self._channel, self._message, self._loop = channel, message, loop
        self._spool, self._sent_bytes = spool, sent_bytes
        # Reentrant, because a signal's handler may log in the middle of a write.
        self._lock = threading.RLock()
        self._unsent: list[str] = []
        self._unsent_characters = 0
        self._is_closed = self._is_refused = False
        self._has_ended = asyncio.Event()
        self._sender: asyncio.Task[None] | None = None

    def write(self, text: str) -> None:
        with self._lock:
            if self._is_closed or not text:
                return
            is_first = not self._unsent
            self._unsent.append(text)
            self._unsent_characters += len(text)
            if self._spool:
                self._spool.add(text)
            self._trim(SLACK_LENGTH)
        # Only now: the loop may run at once, and would start nothing without the text.
        if is_first:
            notify(self._loop, self._start)

    async def finish(self) -> None:
        """Waits for the last text through any outage, since the server takes none after an ack."""
        self._is_closed = True
        self._has_ended.set()
        self._start()
        if self._sender:
            await self._sender

    def _start(self) -> None:
        if self._unsent and (not self._sender or self._sender.done()):
            self._sender = self._loop.create_task(self._send_all())

    def _trim(self, slack: int) -> None:
        """Drops what the server would refuse, if that is more than `slack` characters."""
        start = 0 if self._is_refused else START_LENGTH
        if self._unsent_characters > start + TAIL_LENGTH + slack:
            text = "".join(self._unsent)
            self._unsent = [text[:start] + text[-TAIL_LENGTH:]]
            self._unsent_characters = start + TAIL_LENGTH
            if self._is_refused:
                self._sent_bytes += len(printable(text[:-TAIL_LENGTH]).encode())

    def _take(self) -> str:
        with self._lock:
            text = "".join(self._unsent)
            rest = text[CALL_CHARACTERS:]
            self._unsent, self._unsent_characters = [rest] if rest else [], len(rest)
        return printable(text[:CALL_CHARACTERS])

    async def _send_all(self) -> None:
        while text := self._take():
            try:
                fields = {"from": self._sent_bytes, "text": text}
                await self._channel.write_output(self._message, fields)
            except Error as error:
                log.warning(
                    "some output of job %s is not kept: %s", self._message.message_id, error
                )
                return await self._send_tail(text)
            self._sent_bytes += len(text.encode())
            if self._spool:
                self._spool.mark_sent(self._sent_bytes)
            if self._unsent_characters < CALL_CHARACTERS:
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(self._has_ended.wait(), PAUSE_S)

    async def _send_tail(self, refused: str) -> None:
        with self._lock:
            self._unsent.insert(0, refused)
            self._unsent_characters += len(refused)
            self._is_refused = True
        await self._has_ended.wait()
        with self._lock:
            self._trim(0)
        text = self._take()
        with contextlib.suppress(Error):
            fields = {"from": self._sent_bytes, "text": text, "tail": True}
            await self._channel.write_output(self._message, fields)


async def read(channel: Channel, id: str, follows: bool, after: str) -> AsyncGenerator[Output]:
    wait_s = WAIT_S if follows else 0

    async def call() -> Fields:
        query = f"after={quote(after, safe='')}&waitMs={wait_s * 1000}"
        path = f"{channel.path}/jobs/{quote(id, safe='')}/output?{query}"
        return await channel.transport.call("GET", path, timeout=wait_s and wait_s + LAST_LOOK_S)

    while True:
        page = await (channel.repeat(call) if follows else channel.repeat(call, channel.timeout))
        for part in page["parts"]:
            yield Output(**{name: part[name] for name in Output.__annotations__})
        if page["ended"] or not (follows or page["more"]):
            return
        after = page["next"]
