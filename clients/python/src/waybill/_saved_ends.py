"""Copies of the ends of a distant join's children, which outlast the retention of results.

A queue never drops an unfinished job. So each copy is a job that snoozes while its parent lives.
The server reads them when it takes over a join that a library of 0.4.0 began.
"""

from collections.abc import Iterator

from msgspec.json import decode, encode

from ._batching import Statuses
from ._channel import Channel
from ._errors import Error, Rejected
from ._message import Message
from ._outcomes import Snooze
from ._wire import Fields, log

TAG = "waybill.ends"
# A scale-down moves a delayed job at once, but waits for most of a snooze.
DELAY_S, SNOOZE_S = 6 * 3600, 3600
SAVE_EVERY_MS = 600_000
PART_BYTES = 512 << 10
FIELDS = "messageId state attempts endedAt result resultBase64 error detailsHidden".split()


class SavedEnds:
    def __init__(self, channel: Channel, parent: str, prefix: str, join: Fields) -> None:
        self._channel, self._parent, self._join = channel, parent, join
        # A parent that runs anew must not meet the copies of its first run.
        self._prefix = f"{prefix}/ends/{round(join['since'])}"

    async def read(self) -> Statuses:
        ends: Statuses = {}
        for part in range(self._join.get("saved", 0)):
            job = await self._channel.record(f"{self._prefix}/{part}", with_message=True)
            if job and "message" in job:
                ends |= decode(job["message"]["body"])["ends"]
        return ends

    async def add(self, ends: Statuses) -> None:
        for part in parts(ends):
            number = self._join.get("saved", 0)
            body = encode({"parent": self._parent, "ends": part}).decode()
            # It has no depth, because it must not use up the room that a full queue keeps.
            message = {"tag": TAG, "messageId": f"{self._prefix}/{number}", "body": body}
            try:
                await self._channel.send_once([message | {"delayMs": DELAY_S * 1000}])
                self._join["saved"] = number + 1
            except Rejected as error:
                log.warning("job %s cannot save results of its children: %s", self._parent, error)


def parts(ends: Statuses) -> Iterator[Statuses]:
    part: Statuses = {}
    size = 0
    for id, job in ends.items():
        end = job and {name: job[name] for name in FIELDS if name in job}
        length = len(encode((id, end)))
        if part and size + length > PART_BYTES:
            yield part
            part, size = {}, 0
        part[id], size = end, size + length
    if part:
        yield part


async def keep(channel: Channel, message: Message) -> None:
    """Runs such a job. It raises `Snooze` while the parent may still run, or be redriven."""
    id = decode(message.body or "")["parent"]
    try:
        parent = await channel.status(id)
        if not parent or parent["state"] in ("succeeded", "cancelled", "finished"):
            return
    except Error as error:
        log.warning("cannot read the state of job %s: %s; retrying", id, error)
    snooze = Snooze(SNOOZE_S)
    snooze._nack["progress"] = {"text": "keeps results for a join"}  # With it, no expiry applies.
    raise snooze
