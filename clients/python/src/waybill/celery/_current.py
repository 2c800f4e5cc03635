"""The job of the running task, also in a child process of the pool `prefork`."""

# mypy: allow-untyped-calls, allow-subclassing-any, disable-error-code="import-untyped"
import os
from typing import Any

import msgspec
from celery import current_app, signals

from .. import _depth
from .._attempt import Attempt
from .._codec import Checkpoint
from .._delivery import Delivery
from .._job import Job
from .._message import Message
from .._wire import Fields
from . import _loop
from ._intake import leases
from ._overflow import TASK_DEPTH_MAX
from ._routes import apps
from ._server import server_of

# The property of a request that has its delivery. Unlike a header, `retry()` does not send it on.
DELIVERY = "waybill_delivery"


def current() -> Job:
    """Returns the running task's job, for `checkpoint`, `save`, `progress`, `write` and `stopping`.

    In a task that is eager, broadcast or from another broker, the job stores nothing.
    """
    if (task := running_task()) is None:
        return Job()
    if not (job := getattr(task.request, "_waybill_job", None)):
        if not (message := delivery()):
            job = Job(id=task.request.id)
        elif lease := leases.get((os.getpid(), message["receiptHandle"])):
            job = lease.job
        else:
            server = server_of(task.app.connection_for_read())

            async def adopt() -> Job:
                channel = server.channel(message["topic"], is_blocking=False)
                return Attempt(Delivery(channel, msgspec.convert(message, Message))).job

            job = _loop.run(adopt())
        task.request._waybill_job = job
    return job


def finish_output_last() -> None:
    """Connects behind the present receivers of `task_postrun`, since those may write too."""
    signals.task_postrun.disconnect(finish_output)
    signals.task_postrun.connect(finish_output)


def finish_output(task: Any, **_: object) -> None:
    """Runs in the task's process, which has the text, before the worker learns of its end."""
    job: Job | None = task.request.get("_waybill_job")
    if job and job._delivery and (output := job._delivery.output):
        _loop.run(output.finish())


def running_task() -> Any:
    """Every application gives the same answer, and `current_app` may have to create one."""
    return next(iter(apps), current_app).current_worker_task


def delivery() -> Fields:
    task = running_task()
    properties: dict[str, Fields] = task and task.request.properties or {}
    return properties.get(DELIVERY, {})


def is_in_task() -> bool:
    return bool(delivery())


def checkpoint_for(headers: Fields) -> str | None:
    """Returns the running task's checkpoint as JSON, if the headers are those of its retry."""
    # `replace` keeps the task's id too, but counts no retry.
    if not (headers.get("retries") and (message := delivery())):
        return None
    request = running_task().request
    if headers.get("id") != request.id:
        return None
    job: Job | None = request.get("_waybill_job")
    value = (job._checkpoint if job else Checkpoint(message.get("checkpoint"))).value
    return None if value == "null" else value


def inherited() -> Fields:
    """Returns the properties of a job that the running task sends."""
    return _depth.below(delivery()["properties"].get(_depth.PROPERTY, "0"), TASK_DEPTH_MAX)
