"""Derives the ids of what Celery sends after a task, so that a repeated task sends it once."""

# mypy: allow-untyped-calls, allow-subclassing-any, disable-error-code="import-untyped"
import contextlib
import functools
import uuid
from collections import Counter
from collections.abc import Iterator
from typing import Any

from celery import signals

from .._channel import Channel
from .._errors import Error
from .._transport import block
from .._wire import Fields
from ._current import delivery, running_task
from ._routes import UUID

# With a back end that cannot count, this task waits for a chord's header and sends its body.
UNLOCK = "celery.chord_unlock"


def install() -> None:
    signals.task_prerun.connect(on_prerun)


def on_prerun(task: Any, **_: object) -> None:
    if message := delivery():
        task.request._waybill_successors = Successors(task.request, message)


def identify(headers: Fields, channel: Channel) -> Fields:
    """Returns `messageId` and `once` for a successor of the running task, and otherwise nothing."""
    task = running_task()
    successors: Successors | None = task and task.request.get("_waybill_successors")
    return successors.identify(headers, channel) if successors and "task" in headers else {}


class Successors:
    """A task's retry, its callbacks, the next step of its chain, and the body of its chord."""

    def __init__(self, request: Any, message: Fields) -> None:
        self._task_id, self._message = request.id, message
        self._sends: Counter[str] = Counter()
        self._may_repeat: bool = message["deliveryAttempt"] > 1
        # Older versions of Celery remove the next step before they send it.
        self._signatures = [(request.chain or ())[-1:], request.callbacks, request.chord]
        if message.get("tag") == UNLOCK:
            self._signatures.append(request.args)
        for index, callback in enumerate(request.callbacks or ()):
            if not callback.get("subtask_type"):
                callback["options"].setdefault("task_id", str(self._derive(f"link {index}")))

    def identify(self, headers: Fields, channel: Channel) -> Fields:
        id = headers.get("id")
        if headers["task"] == UNLOCK and (group := UUID.search(headers.get("argsrepr") or "")):
            id = group[0]  # Its own id is random.
        if id not in self._ids:
            return {}
        name = f"{headers['task']} {id}"
        job_id = self._derive(f"{name} {self._sends[name]}").hex
        if not (self._may_repeat or self._sends):
            # `once` would stop all chains while a broker is down. So a first attempt only asks,
            # for it may follow a redrive or a shutdown, or have been taken for dead.
            with contextlib.suppress(Error):
                self._may_repeat = bool(block(channel.status(job_id)))
        self._sends[name] += 1
        return {"messageId": job_id, "once": self._may_repeat}

    @functools.cached_property
    def _ids(self) -> set[object]:
        return {self._task_id, *ids_in(self._signatures)} - {None}

    def _derive(self, name: str) -> uuid.UUID:
        job = f"{self._message['topic']} {self._message['messageId']}"
        return uuid.uuid5(uuid.NAMESPACE_OID, f"{job} {name}")


def ids_in(signatures: object) -> Iterator[object]:
    if isinstance(signatures, list | tuple):
        for signature in signatures:
            yield from ids_in(signature)
    elif isinstance(signatures, dict):
        yield from map(signatures.get("options", {}).get, ("task_id", "group_id"))
        if signatures.get("subtask_type"):
            yield from ids_in([signatures["kwargs"].get(it) for it in ("tasks", "header", "body")])
