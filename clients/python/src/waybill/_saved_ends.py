"""The jobs in which a library of 0.4.0 has saved the ends of a join's children.

The server reads them when it takes over such a join. So each snoozes while its parent lives.
"""

from msgspec.json import decode

from ._channel import Channel
from ._errors import Error
from ._message import Message
from ._outcomes import Snooze
from ._wire import log

TAG = "waybill.ends"
SNOOZE_S = 3600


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
