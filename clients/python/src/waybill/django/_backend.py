"""Enqueues tasks, and reads their results."""

from __future__ import annotations

import functools
import inspect
import time
from collections.abc import Sequence
from typing import Any

from asgiref.sync import sync_to_async
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.tasks import Task, TaskResult
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued
from django.utils.json import normalize_json
from msgspec.json import decode

from .. import _arrival, _depth, _trace
from .._channel import Channel
from .._client import Client
from .._codec import dump_untyped
from .._errors import JobNotFound, Rejected
from .._function import check_id
from .._hooks import METADATA_PREFIX, read_metadata
from .._queue import Queue
from .._transport import block
from .._wire import Fields, check_queue_name, millis, present
from . import _tasks
from ._results import level_of, read_result

CLIENT_OPTIONS = set(inspect.signature(Client).parameters)
QUEUE_OPTIONS = set(inspect.signature(Queue).parameters) - {"name", "client", "ordered"}
OPTIONS = CLIENT_OPTIONS | QUEUE_OPTIONS | {"database"}
# A queue's default, which brings back the task of a dead worker.
QUEUE_RETRIES = 5

# Django makes a back end for each thread and task, and these must share their connections.
shared_client = functools.cache(Client)


class Backend(BaseTaskBackend):
    """Each of its `QUEUES` is a job queue. `OPTIONS` has arguments of `Client` and `Queue`."""

    supports_async_task = supports_defer = supports_get_result = supports_priority = True

    def __init__(self, alias: str, params: Fields) -> None:
        super().__init__(alias, params)
        options = self.options
        if unknown := options.keys() - OPTIONS:
            raise ImproperlyConfigured(
                f"TASKS[{alias!r}] has the unknown option {min(unknown)!r}; "
                f"the options are {', '.join(sorted(OPTIONS))}"
            )
        self._database: str | None = options.get("database")
        if self._database is not None and (
            self._database not in connections or connections[self._database].vendor != "postgresql"
        ):
            raise ImproperlyConfigured(
                f"the option 'database' of TASKS[{alias!r}] must name an entry of DATABASES "
                f"that is PostgreSQL, not {self._database!r}"
            )
        self._client = shared_client(**{it: options[it] for it in options if it in CLIENT_OPTIONS})
        self._settings = {it: options[it] for it in options if it in QUEUE_OPTIONS}
        self._retries: int = self._settings.pop("retries", None) or 0
        if self._retries > QUEUE_RETRIES:
            self._settings["retries"] = self._retries

    def validate_task(self, task: Task[..., Any]) -> None:
        super().validate_task(task)
        try:
            check_queue_name(task.queue_name)
        except ValueError as error:
            raise InvalidTask(str(error)) from None

    def enqueue[**P, R](
        self, task: Task[P, R], args: Sequence[Any], kwargs: Fields
    ) -> TaskResult[P, R]:
        """The task is durable on return, or with the option `database` at its commit.

        Raises `waybill.Rejected` or `waybill.Unavailable`, or the database's error.
        """
        result = block(self._send(task, args, kwargs, is_blocking=True))
        task_enqueued.send(type(self), task_result=result)
        return result

    async def aenqueue[**P, R](
        self, task: Task[P, R], args: Sequence[Any], kwargs: Fields
    ) -> TaskResult[P, R]:
        result = await self._send(task, args, kwargs, is_blocking=False)
        await task_enqueued.asend(type(self), task_result=result)
        return result

    def get_result(self, result_id: str) -> TaskResult[..., Any]:
        return block(self._read(result_id, is_blocking=True))

    async def aget_result(self, result_id: str) -> TaskResult[..., Any]:
        return await self._read(result_id, is_blocking=False)

    def _queue(self, name: str) -> Queue:
        """Raises `ValueError` for a queue that is not this back end's."""
        if self.queues and name not in self.queues:
            raise ValueError(f"{name!r} is not in TASKS[{self.alias!r}]['QUEUES']")
        return Queue(name, client=self._client, **self._settings)

    def _channel(self, name: str, is_blocking: bool) -> Channel:
        return self._client._channel(self._queue(name)._spec, is_blocking)

    async def _send[**P, R](
        self, task: Task[P, R], args: Sequence[Any], kwargs: Fields, is_blocking: bool
    ) -> TaskResult[P, R]:
        self.validate_task(task)
        due = millis(task.run_after.timestamp()) if task.run_after else None
        body = present(
            args=normalize_json(args),
            kwargs=normalize_json(kwargs),
            priority=int(task.priority),
            run_after=due,
            enqueued_at=millis(time.time()),
        )
        tag = _tasks.tag_of(task)
        properties = _trace.current() | _depth.current()
        if tag != task.module_path:
            properties[METADATA_PREFIX + _tasks.PATH] = task.module_path
        message = present(
            tag=tag,
            body=dump_untyped(body, "task"),
            priority=level_of(task.priority) if task.priority else None,
            deliverAt=due if due and due > body["enqueued_at"] else None,
            properties=properties or None,
        )
        if self._database is None:
            id = await self._channel(task.queue_name, is_blocking).send(message)
        elif is_blocking:
            id = self._insert(self._database, task.queue_name, message)
        else:
            # Like the ORM, this runs on the thread that has the connection.
            id = await sync_to_async(self._insert)(self._database, task.queue_name, message)
        return read_result(task, {"messageId": id, "state": "waiting", "attempts": 0}, body)

    def _insert(self, database: str, queue: str, message: Fields) -> str:
        outbox = self._client._outbox()
        return block(outbox.send(connections[database], queue, message, is_blocking=True))

    async def _read(self, result_id: str, is_blocking: bool) -> TaskResult[..., Any]:
        queue, _, id = str(result_id).partition(":")
        try:
            spec, id = self._queue(queue)._spec, check_id(id)
        except ValueError:
            raise TaskResultDoesNotExist(f"{result_id!r} is no id of this back end") from None
        channel = self._client._channel(spec, is_blocking)
        if _arrival.is_expected(_arrival.sent_at(id)):
            try:
                await _arrival.arrive(channel, id, channel.timeout)
            except JobNotFound as error:
                raise TaskResultDoesNotExist(str(error)) from None
        job = await channel.repeat(lambda: channel.record(id, with_message=True), channel.timeout)
        if not job or (job["state"] == "succeeded" and "endedAt" not in job):
            raise TaskResultDoesNotExist(f"{result_id} is wrong, purged or past its retention")
        if job.get("detailsHidden"):
            raise Rejected(f"reading a result needs the permission for group {queue}", "FORBIDDEN")
        tag = job.get("tag", "")
        if tag not in _tasks.known:
            _tasks.discover()
        metadata = read_metadata(job.get("message", {}).get("properties", {}))
        if not (task := _tasks.find(tag, metadata)):
            raise TaskResultDoesNotExist(f"{result_id} is a job of {tag!r}; import that task")
        # A result can outlast its message.
        body = decode(job.get("message", {}).get("body", "{}"))
        return read_result(task.using(backend=self.alias, queue_name=queue), job, body)
