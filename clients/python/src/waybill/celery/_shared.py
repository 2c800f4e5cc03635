"""What all of Celery's processes must know: bindings and revocations. One job queue keeps both.

A binding is a paused schedule, which lasts until it is deleted. A revocation is a cancelled job,
which retention removes. No worker reads the queue.
"""

import hashlib
import math
import time
from collections.abc import Iterator
from urllib.parse import urlencode

from msgspec import DecodeError, Struct
from msgspec.json import decode, encode

from .._channel import Channel, QueueSpec
from .._client import Client
from .._errors import Rejected, Unavailable
from .._transport import block
from .._wire import Fields
from . import _loop
from ._envelope import name_of
from ._options import warn_once

QUEUE = "celery-shared"
# A sender uses the bindings for this long, so whoever adds one waits for as long.
FRESH_S = 0.25
LIST_S, AWAY_PAUSE_S = 10, 5
IDS_PER_JOB = 1000


class Binding(Struct, frozen=True):
    exchange: str
    key: str
    queue: str
    is_pattern: bool = False
    prefix: str = ""

    def path(self) -> str:
        digest = hashlib.sha256(encode(self)).hexdigest()[:16]
        name = f"{name_of(self.exchange)[:48]}:{name_of(self.queue)[:48]}:{digest}"
        return f"queues/{QUEUE}/schedules/{name}"


class Shared:
    def __init__(self, client: Client, prefix: str) -> None:
        self._client = client
        self.prefix = prefix
        self._bindings: set[Binding] | None = None
        self._fresh_until = -math.inf

    def bindings(self) -> set[Binding]:
        """Raises `Rejected` or `Unavailable`, since a send without them would miss queues.

        While their broker is away, the last ones read still hold.
        """
        now = time.monotonic()
        if self._bindings is not None and now < self._fresh_until:
            return self._bindings
        try:
            channel = self._channel(is_blocking=True)
            schedules = list_all(channel, f"queues/{QUEUE}/schedules", "schedules", {"max": 1000})
            jobs = [entry["job"] for entry in schedules if entry["job"].get("tag") == "binding"]
            found = filter(None, (read(job, Binding) for job in jobs))
            self._bindings = {it for it in found if not are_apart(it.prefix, self.prefix)}
            self._fresh_until = now + FRESH_S
        except Rejected as error:
            raise explain("cannot read the bindings of exchanges", error) from None
        except Unavailable:
            if self._bindings is None:
                raise
            self._fresh_until = time.monotonic() + AWAY_PAUSE_S
        return self._bindings

    def bind(self, binding: Binding) -> None:
        """An outage holds up neither a worker's start nor a send that needs no exchange."""

        async def store(is_blocking: bool, patience: float) -> None:
            channel = self._channel(is_blocking)
            job = {"tag": "binding", "body": encode(binding).decode()}
            body = encode({"cron": "0 0 1 1 *", "paused": True, "job": job})
            try:
                await channel.repeat(channel.declare, patience)
                call = channel.transport.call
                await channel.repeat(lambda: call("PUT", binding.path(), body), patience)
            except Rejected as error:
                warn("other processes do not learn the bindings of this one", error)

        try:
            if binding not in self.bindings():
                block(store(is_blocking=True, patience=0))
                if self._channel(is_blocking=True)._settings is not None:
                    time.sleep(FRESH_S)
        except Rejected as error:
            warn("other processes do not learn the bindings of this one", error)
        except Unavailable:
            _loop.start(store(is_blocking=False, patience=math.inf))

    def unbind(self, binding: Binding) -> None:
        block(self._channel(is_blocking=True).transport.call("DELETE", binding.path()))
        self._fresh_until = -math.inf

    def revoke(self, ids: list[str], sender: Channel) -> None:
        try:
            for start in range(0, len(ids), IDS_PER_JOB):
                job = {"tag": "revocation", "body": ids[start : start + IDS_PER_JOB]}
                block(sender.cancel(block(sender.send(job))))
        except Rejected as error:
            raise explain("cannot store a revocation", error) from None

    def revoked(self, since_ms: float) -> Iterator[str]:
        """Yields the ids of tasks, newest first. Raises `Unavailable` if some may be missing."""
        query = {"state": "cancelled", "tag": "revocation", "include": "message", "max": 200}
        try:
            channel = self._channel(is_blocking=True)
            for job in list_all(channel, f"{channel.path}/jobs", "jobs", query):
                if "message" in job and job["endedAt"] >= since_ms:
                    yield from read(job["message"], list[str]) or ()
        except Rejected as error:
            warn("this worker learns revocations only from running workers", error)

    def _channel(self, is_blocking: bool) -> Channel:
        return self._client._channel(QueueSpec(QUEUE), is_blocking)


def are_apart(prefix: str, other: object) -> bool:
    """0.4.0 ignored `global_keyprefix`, so whatever has none may belong to any application."""
    return bool(prefix and other) and prefix != other


def list_all(channel: Channel, path: str, name: str, query: Fields) -> Iterator[Fields]:
    while True:
        try:
            page = block(channel.transport.call("GET", f"{path}?{urlencode(query)}", b"", LIST_S))
        except Rejected as error:
            if error.code.endswith("NOT_FOUND"):  # Nobody has stored anything yet.
                return
            raise
        yield from page[name]
        if "next" not in page:
            break
        query = query | {"cursor": page["next"]}
    if away := page.get("unavailable"):
        raise Unavailable(f"not all brokers respond: {away}")


def read[T](job: Fields, kind: type[T]) -> T | None:
    """One bad entry must not stop every worker and sender."""
    try:
        return decode(job.get("body") or "", type=kind)
    except DecodeError as error:
        warn_once(f"ignoring an invalid entry in the queue {QUEUE}: {error}")
        return None


def explain(problem: str, error: Rejected) -> Rejected:
    advice = f"create the queue {QUEUE}, and let this process use it"
    return Rejected(f"{problem}; {advice}: {error}", error.code)


def warn(consequence: str, error: Rejected) -> None:
    warn_once(str(explain(consequence, error)))
