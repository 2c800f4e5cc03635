"""Tells Celery of the ends that the server has decided: cancellations, expiry and dead letters."""

# mypy: allow-untyped-calls, allow-subclassing-any, disable-error-code="import-untyped"
import asyncio
import contextlib
import functools
import math
import time
from typing import Any

from billiard.einfo import ExceptionInfo
from celery import signals, states
from celery.app.task import Context
from celery.backends.base import DisabledBackend
from celery.backends.rpc import RPCBackend
from kombu.serialization import prepare_accept_content
from msgspec.json import encode

from .._attempt import Outcome
from .._channel import POLL_S
from .._errors import Error, Rejected
from .._session import new_attempt_id
from .._threads import Threads
from .._transport import block
from .._wire import Fields, log
from . import _loop, _overflow
from ._consuming import HAND_ON, ConsumingChannel, Message
from ._envelope import name_of, prefix_of, to_message
from ._intake import ACK, ANNOUNCED

GROUP = "celery-ends"
UNSUCCESSFUL = ("failed", "cancelled", "expired")
# The result of a failed job whose worker has told Celery itself. The command knows it too.
RECORDED = '"recorded by Celery"'
PAUSE_S, REFUSED_PAUSE_S = 1, 60
RECEIVE = {"filter": " || ".join(UNSUCCESSFUL), "max": 32, "invisibleMs": 60_000}


def is_left_to_others(job: Fields) -> bool:
    """Returns whether a job has ended without a success, and its worker has not told Celery."""
    is_told = job.get("result") == RECORDED or job.get("error") == ANNOUNCED
    return job.get("state") in UNSUCCESSFUL and not is_told


def error_of(job: Fields) -> Error:
    cause = job.get("error") or "see `waybill job status`"
    return Error(f"job {job['messageId']} has failed: {cause.splitlines()[0]}")


def record(backend: Any, request: Any, job: Fields, store_result: bool = True) -> None:
    options = {"request": request, "store_result": store_result}
    if job["state"] == "failed":
        backend.mark_as_failure(request.id, error_of(job), job.get("error"), **options)
    else:
        reason = "expired" if job["state"] == "expired" else "revoked"
        backend.mark_as_revoked(request.id, reason, **options)


def send_failure(task: Any, request: Any, error: Error) -> None:
    try:
        raise error
    except Error:
        call = {"task_id": request.id, "args": request.args, "kwargs": request.kwargs}
        details = {"traceback": error.__traceback__, "einfo": ExceptionInfo()}
        signals.task_failure.send(task, exception=error, **call, **details)


class Ends:
    """Reads a queue's results in a group of all workers, so that an errback is called once."""

    def __init__(self, consumer: Any, channel: ConsumingChannel, queue: str) -> None:
        self._consumer, self._channel, self._queue = consumer, channel, queue
        self._topic = f"%RESULT%{name_of(queue)}"
        self._attempt_id = new_attempt_id()
        self._task_at = -math.inf
        self._long_poll: asyncio.Future[Fields] | None = None

    def note_task(self) -> None:
        """Each success would wake a long poll at the server, so a busy worker asks each second."""
        self._task_at = time.monotonic()
        if poll := self._long_poll:
            self._long_poll = None
            _loop.soon(poll.cancel)

    async def follow(self) -> None:
        has_warned = False
        while True:
            try:
                if await self._receive():
                    continue
            except Error as error:
                if isinstance(error, Rejected) and error.code != "TOPIC_NOT_FOUND":
                    if not has_warned:
                        log.warning(
                            "if the server fails or cancels a task, no errback runs and its chord "
                            "waits; create the consumer group %s, and let this worker read %s "
                            "in it: %s",
                            *(GROUP, self._topic, error),
                        )
                    has_warned = True
                    await asyncio.sleep(REFUSED_PAUSE_S)
            await asyncio.sleep(PAUSE_S)

    async def _receive(self) -> bool:
        topic = self._channel.server.topics.get(self._topic)
        path = f"topics/{topic.queue.name}/groups/{GROUP}/receive"
        wait_s = POLL_S if time.monotonic() - self._task_at > POLL_S else 0
        body = encode(RECEIVE | {"waitMs": wait_s * 1000, "attemptId": self._attempt_id})
        poll = asyncio.create_task(topic.transport.call("POST", path, body, wait_s + topic.timeout))
        self._long_poll = poll if wait_s else None
        try:
            await asyncio.wait([poll])
        finally:
            poll.cancel()
        if poll.cancelled():
            return False
        ends = poll.result()["messages"]
        self._attempt_id = new_attempt_id()
        # A new thread has no stale connection to Django's database.
        with contextlib.closing(Threads()) as threads:
            for end in ends:
                id, outcome = end["properties"]["WAYBILL_JOB_ID"], ACK
                if end.get("body") != RECORDED:
                    outcome, error = await threads.run(functools.partial(self._announce, id))
                    if error:
                        log.error("cannot record the end of job %s, retrying", id, exc_info=error)
                        outcome = "nack", {}
                kind, fields = outcome
                handle, delivery = end["receiptHandle"], end.get("delivery", "")
                await topic.repeat(functools.partial(topic.report, kind, handle, delivery, fields))
        return bool(ends)

    def _announce(self, id: str) -> Outcome:
        jobs = self._channel.server.channel(self._queue)
        job = block(jobs.record(id, with_message=True)) or {}
        if not is_left_to_others(job) or "message" not in job:
            return ACK  # It may also be redriven, or gone.
        messages = [job | job["message"]]
        if job.get("tag") == _overflow.TAG:
            carried = _overflow.unpack(job["message"]["body"])
            messages = [it for it in carried if not block(jobs.status(it["messageId"]))]
        if any(self._channel.is_of_others(prefix_of(message)) for message in messages):
            return HAND_ON
        for request in filter(None, map(self._request, messages)):
            self._announce_task(request, job)
        return ACK

    def _announce_task(self, request: Any, job: Fields) -> None:
        app = self._consumer.app
        task = app.tasks.get(request.task)
        backend = task.backend if task else app.backend
        has_states = not isinstance(backend, DisabledBackend | RPCBackend)
        known = backend.get_task_meta(request.id, cache=False)["status"] if has_states else None
        if known == states.SUCCESS:
            return
        is_wanted = not request.ignore_result or bool(task and task.store_errors_even_if_ignored)
        # A revocation that was stored by its id alone lacks the task's name and arguments.
        is_complete = known == states.REVOKED and not app.conf.result_extended
        newest = self._channel.server.find_task(self._queue, request.id)
        is_outdated = newest.get("messageId", job["messageId"]) != job["messageId"]
        record(backend, request, job, is_wanted and not is_complete and not is_outdated)
        if job["state"] == "failed":
            error = job.get("error", "")
            self._emit("task-failed", request, exception=error.partition("\n")[0], traceback=error)
            send_failure(task, request, error_of(job))
        else:
            how = {"terminated": False, "signum": None, "expired": job["state"] == "expired"}
            self._emit("task-revoked", request, **how)
            signals.task_revoked.send(task, request=request, **how)

    def _request(self, job: Fields) -> Any:
        try:
            message: Any = Message(to_message(job, self._queue), self._channel)
        except Exception:
            return None
        fields = message.properties | message.headers
        message.accept = prepare_accept_content(self._consumer.app.conf.accept_content)
        with contextlib.suppress(Exception):  # Its body may be the reason for its end.
            if isinstance(body := message.decode(), dict):
                fields |= body
            else:
                fields |= {"args": body[0], "kwargs": body[1], **body[2]}
        return Context(fields) if "task" in fields and "id" in fields else None

    def _emit(self, event: str, request: Any, **fields: object) -> None:
        if dispatcher := self._consumer.event_dispatcher:
            self._consumer.call_soon(dispatcher.send, event, uuid=request.id, **fields)
