"""Runs a task as the function of a job."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from contextvars import ContextVar
from typing import Any

from django import db
from django.tasks import TaskContext, TaskResult, TaskResultStatus
from django.tasks.signals import task_finished, task_started
from django.utils import timezone
from django.utils.json import normalize_json

from .._attempt import warn_of_unknown
from .._codec import dump_untyped
from .._errors import Unavailable
from .._job import Job
from .._outcomes import Fail, RetryAfter, Snooze, Stopped, meaning_of
from .._transport import block
from .._wire import Fields
from . import _tasks
from ._backend import Backend
from ._results import error_of, read_result, update, write_error

running: ContextVar[Job] = ContextVar("waybill job")


def current() -> Job:
    """Returns the running task's job, for `checkpoint`, `save`, `progress` and `stopping`.

    Outside a worker, the job stores nothing.
    """
    return running.get(None) or Job()


class Failure(Fail):
    def __repr__(self) -> str:
        return str(self).partition("\n")[0]  # Django has logged the traceback.


class Retry(RetryAfter):
    """A failure after which the queue chooses the delay, unless the task has chosen one."""

    def __init__(self, cause: BaseException) -> None:
        super().__init__(0, write_error(cause))
        self._nack = cause._nack if isinstance(cause, RetryAfter) else {}

    def __repr__(self) -> str:
        return str(self)


class Unknown(Snooze):
    """Leaves a job to the newer workers of a rollout. The server decides for how long."""

    def __init__(self, queue: str, tag: str) -> None:
        super().__init__(0)
        warn_of_unknown(queue, f"task {tag!r}")
        self._nack = {"unknown": True, "error": f"a worker of {queue} has no task {tag!r}"}


class Functions(dict[str, Any]):
    """A queue's one function runs all tasks, since a task's module may not be imported yet."""

    def get(self, tag: str, default: Any = None) -> Any:
        return self[Runner.NAME] if _tasks.may_exist(tag) else default


class Runner:
    NAME = "django-task"

    def __init__(self, backend: Backend, queue: str) -> None:
        self._backend, self._queue = backend, queue

    def run(
        self,
        job: Job,
        args: list[Any],
        kwargs: Fields,
        priority: int | None = None,
        run_after: int | None = None,
        enqueued_at: int | None = None,
    ) -> Any:
        if not (task := _tasks.find(job.function, job.metadata)):
            raise Unknown(self._queue, job.function)
        task = task.using(backend=self._backend.alias, queue_name=self._queue)
        channel = self._backend._channel(self._queue, is_blocking=True)
        try:
            retries = block(channel.declare())["retries"]
            record = block(channel.record(job.id, with_message=False))
        except Unavailable:
            record = None
        if not record:
            raise Snooze(1)
        body = {"args": args, "kwargs": kwargs, "priority": priority, "run_after": run_after}
        result = read_result(task, record, body | {"enqueued_at": enqueued_at})
        running.set(job)
        with fresh_connections():
            try:
                value = self._call(result)
            except BaseException as raised:
                error = meaning_of(raised)
                if isinstance(error, Snooze | Stopped | KeyboardInterrupt):
                    raise
                if not isinstance(error, RetryAfter):
                    retries = min(retries, self._backend._retries)
                if job.attempt <= retries and not isinstance(error, Fail):
                    raise Retry(error) from None
                result.errors.append(error_of(error))
                self._finish(result, status=TaskResultStatus.FAILED)
                raise Failure(write_error(error)) from None
            self._finish(result, status=TaskResultStatus.SUCCESSFUL, _return_value=value)
            return value

    def _call(self, result: TaskResult[..., Any]) -> Any:
        task_started.send(type(self._backend), task_result=result)
        context = [TaskContext(task_result=result)] if result.task.takes_context else []
        value = normalize_json(result.task.call(*context, *result.args, **result.kwargs))
        dump_untyped(value, "result")  # Django lets NaN pass, and keys that are no str.
        return value

    def _finish(self, result: TaskResult[..., Any], **fields: object) -> None:
        update(result, finished_at=timezone.now(), **fields)
        # A receiver that raises must not make a finished task run again.
        task_finished.send_robust(type(self._backend), task_result=result)


@contextlib.contextmanager
def fresh_connections() -> Iterator[None]:
    """Does around a task what Django does around a request."""
    close_old_connections()
    try:
        yield
    finally:
        close_old_connections()


def close_old_connections() -> None:
    for connection in db.connections.all(initialized_only=True):
        if not connection.in_atomic_block:  # A test's transaction must stay open.
            connection.queries_log.clear()
            connection.close_if_unusable_or_obsolete()
