"""A job that carries the tasks which a full queue has refused, and sends them as it finds room.

Like the parent of a join, it snoozes meanwhile, and so keeps no slot from the tasks before them.
"""

import base64
import os
import zlib
from collections.abc import Iterator

from msgspec.json import decode, encode

from .. import _depth
from .._attempt import Outcome
from .._channel import Channel
from .._delivery import Delivery
from .._errors import Unavailable
from .._outcomes import Snooze, nack_for
from .._wire import Fields, present

TAG = "waybill.overflow"
# A job that ends gives room back to the deepest sends first. So each task that ends makes room for
# the next one's overflow, and the last depth is free for an overflow that nothing else can help.
TASK_DEPTH_MAX, OWN_DEPTH, LAST_DEPTH = range(_depth.MAX - 2, _depth.MAX + 1)
BODY_BYTES, UNPACKED_BYTES = 1 << 20, 16 << 20
BATCH_JOBS = 32
SNOOZE_MAX_S = 16


def can_carry(job: Fields) -> bool:
    """A later job of the same order key would overtake it."""
    return "messageGroup" not in job and len(job["body"]) <= BODY_BYTES


def at_depth(job: Fields, depth: int) -> Fields:
    return job | {"properties": job.get("properties", {}) | {_depth.PROPERTY: str(depth)}}


def pack(jobs: list[Fields], is_ordered: bool) -> Iterator[Fields]:
    body = base64.b64encode(zlib.compress(text := encode(jobs))).decode()
    if (len(body) > BODY_BYTES or len(text) > UNPACKED_BYTES) and (half := len(jobs) // 2):
        yield from pack(jobs[:half], is_ordered)
        yield from pack(jobs[half:], is_ordered)
    else:
        id = os.urandom(16).hex()
        own = present(messageId=id, tag=TAG, body=body, messageGroup=id if is_ordered else None)
        shared = present(priority=jobs[0].get("priority"), tenant=jobs[0].get("tenant"))
        yield at_depth(own | shared, OWN_DEPTH)


def unpack(body: str) -> list[Fields]:
    text = zlib.decompressobj().decompress(base64.b64decode(body), UNPACKED_BYTES)
    return decode(text, type=list[Fields])


async def forward(delivery: Delivery) -> Outcome:
    """Runs such a job."""
    try:
        jobs = unpack(delivery.message.body or "")
        sent, snooze_s = delivery.checkpoint.load() or (0, 1)
        while batch := jobs[sent : sent + BATCH_JOBS]:
            await send(delivery.channel, batch)
            sent, snooze_s = sent + len(batch), 1
    except Unavailable as error:
        delivery.checkpoint.set([sent, min(2 * snooze_s, SNOOZE_MAX_S)])
        progress = {"fraction": sent / len(jobs), "text": f"{sent} of {len(jobs)}; {error}"[:256]}
        state = {"checkpoint": delivery.checkpoint.text(), "progress": progress}
        return "nack", nack_for(Snooze(snooze_s)) | state
    except Exception as error:
        return "nack", nack_for(error)
    return "ack", {}


async def send(channel: Channel, jobs: list[Fields]) -> None:
    try:
        await channel.send_once([at_depth(job, 1) for job in jobs])
    except Unavailable as error:
        path = f"{channel.path}/counts"
        if not error._is_full or (await channel.transport.call("GET", path))["counts"]["waiting"]:
            raise
        await channel.send_once([at_depth(job, LAST_DEPTH) for job in jobs])
