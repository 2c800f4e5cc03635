"""Tells Celery of the ends that the server has decided: cancellations, expiry and dead letters."""

# mypy: allow-untyped-calls, allow-subclassing-any, disable-error-code="import-untyped"
import asyncio
import contextlib
import functools
from typing import Any

from celery import signals, states
from celery.app.task import Context
from celery.backends.base import DisabledBackend
from celery.backends.rpc import RPCBackend
from kombu.serialization import prepare_accept_content
from msgspec.json import encode

from .._errors import Error, Rejected
from .._threads import Threads
from .._transport import block
from .._wire import Fields, log
from . import _overflow
from ._consuming import ConsumingChannel, Message
from ._envelope import name_of, to_message

GROUP = "celery-ends"
UNSUCCESSFUL = ("failed", "cancelled", "expired")
# The result of a failed job whose worker has told Celery itself.
RECORDED = '"recorded by Celery"'
PAUSE_S, REFUSED_PAUSE_S = 1, 60
RECEIVE = {"filter": " || ".join(UNSUCCESSFUL), "max": 32, "invisibleMs": 60_000, "waitMs": 0}


def record(backend: Any, request: Any, job: Fields, store_result: bool = True) -> None:
    options = {"request": request, "store_result": store_result}
    if job["state"] == "failed":
        cause = job.get("error") or "see `waybill job status`"
        error = Error(f"job {job['messageId']} has failed: {cause.splitlines()[0]}")
        backend.mark_as_failure(request.id, error, job.get("error"), **options)
    else:
        reason = "expired" if job["state"] == "expired" else "revoked"
        backend.mark_as_revoked(request.id, reason, **options)


class Ends:
    """Reads a queue's results in a group of all workers, so that an errback is called once."""

    def __init__(self, consumer: Any, channel: ConsumingChannel, queue: str) -> None:
        self._consumer, self._channel, self._queue = consumer, channel, queue
        self._topic = f"%RESULT%{name_of(queue)}"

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
            # Every success would wake a long poll at the server.
            await asyncio.sleep(PAUSE_S)

    async def _receive(self) -> bool:
        topic = self._channel.server.topics.get(self._topic)
        path = f"topics/{topic.queue.name}/groups/{GROUP}/receive"
        ends = (await topic.transport.call("POST", path, encode(RECEIVE)))["messages"]
        # A new thread has no stale connection to Django's database.
        with contextlib.closing(Threads()) as threads:
            for end in ends:
                id, error = end["properties"]["WAYBILL_JOB_ID"], None
                if end.get("body") != RECORDED:
                    _, error = await threads.run(functools.partial(self._announce, id))
                if error:
                    log.error("cannot record the end of job %s, retrying", id, exc_info=error)
                kind: Any = "nack" if error else "ack"
                handle, delivery = end["receiptHandle"], end.get("delivery", "")
                await topic.repeat(functools.partial(topic.report, kind, handle, delivery, {}))
        return bool(ends)

    def _announce(self, id: str) -> None:
        jobs = self._channel.server.channel(self._queue)
        job = block(jobs.record(id, with_message=True)) or {}
        if job.get("state") not in UNSUCCESSFUL or "message" not in job:
            return  # It was redriven, or is gone.
        messages = [job | job["message"]]
        if job.get("tag") == _overflow.TAG:
            carried = _overflow.unpack(job["message"]["body"])
            messages = [it for it in carried if not block(jobs.status(it["messageId"]))]
        for request in filter(None, map(self._request, messages)):
            self._announce_task(request, job)

    def _announce_task(self, request: Any, job: Fields) -> None:
        app = self._consumer.app
        task = app.tasks.get(request.task)
        backend = task.backend if task else app.backend
        has_states = not isinstance(backend, DisabledBackend | RPCBackend)
        known = backend.get_task_meta(request.id, cache=False) if has_states else {"status": None}
        is_revoked = known["status"] == states.REVOKED
        # Only a worker gives another reason, such as "terminated", and it has announced that.
        is_announced = is_revoked and str(known["result"]) not in ("revoked", job["state"])
        if is_announced or known["status"] == states.SUCCESS:
            return
        is_wanted = not request.ignore_result or bool(task and task.store_errors_even_if_ignored)
        # A revocation that was stored by its id alone lacks the task's name and arguments.
        is_complete = is_revoked and not app.conf.result_extended
        record(backend, request, job, is_wanted and not is_complete)
        if job["state"] == "failed":
            error = job.get("error", "")
            self._emit("task-failed", request, exception=error.partition("\n")[0], traceback=error)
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
