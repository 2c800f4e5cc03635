"""The caller's side: sends heed its policy, and `revoke` and `get` work while no worker is up."""

# mypy: allow-untyped-calls, allow-subclassing-any, disable-error-code="import-untyped"
import contextlib
import functools
import itertools
import math
import time
from collections.abc import Iterator
from typing import Any

from celery import exceptions, result
from celery.app import control
from celery.app.task import Context
from celery.backends.rpc import RPCBackend
from kombu.exceptions import OperationalError
from kombu.utils.functional import maybe_list
from kombu.utils.imports import symbol_by_name

from .._errors import Error, JobNotFound, Rejected, Unavailable
from .._transport import block
from .._wire import Fields, has_ended, log
from . import _current, _options, _shared
from ._ends import GROUP, UNSUCCESSFUL, is_left_to_others, record
from ._envelope import label_of, name_of
from ._routes import task_queues
from ._server import Server, is_waybill, server_of

LOOK_EVERY_S, LOOK_EVERY_MAX_S = 2, 15
TASKS_PER_LOOK = 32


def install(app: Any) -> None:
    app.control_cls = type("Control", (Control, symbol_by_name(app.control_cls)), {})
    vars(app).pop("control", None)
    app.AsyncResult = app.subclass_with_self(AsyncResult)
    app.GroupResult = app.subclass_with_self(GroupResult)
    app.send_task = functools.partial(send_task, app)


def send_task(app: Any, /, *args: Any, **options: Any) -> Any:
    """Every task is sent here. kombu does not show its retry policy to a transport."""
    token = _options.policy_check.set(
        lambda: _options.states_policy(app.conf, options) and not _current.is_in_task()
    )
    try:
        return type(app).send_task(app, *args, **options)
    finally:
        _options.policy_check.reset(token)


class Control(control.Control):
    def broadcast(
        self, command: str, arguments: Any = None, destination: Any = None, *args: Any, **more: Any
    ) -> Any:
        """`celery control revoke` calls it too."""
        is_done, failure = False, None
        if command == "revoke" and not destination:
            ids = (arguments or more)["task_id"]
            try:
                is_done = self._cancel(set(map(str, maybe_list(ids) or ())), more.get("connection"))
            except Rejected as error:
                failure = error  # The running workers still hear of it, but a later one would not.
        try:
            replies = super().broadcast(command, arguments, destination, *args, **more)
        except OperationalError:
            if not (is_done or failure):
                raise
            replies = []  # If it is done, the server has done all that a worker could.
        if failure:
            raise OperationalError(str(failure)) from failure
        return replies

    def _cancel(self, ids: set[str], connection: Any) -> bool:
        """Cancels the tasks that have not begun, and returns whether those were all."""
        if not is_waybill(connection := connection or self.app.connection_for_write()):
            return False
        server = server_of(connection)
        cancelled: set[str] = set()
        try:
            for queue in task_queues(self.app):
                try:
                    cancelled |= {id for id in ids if server.cancel_task(queue, id)}
                except Rejected as error:
                    log.warning("cannot cancel revoked tasks in queue %s: %s", queue, error)
            # The others are in an unknown queue, or not sent yet. Workers read this at their start.
            server.shared.revoke(list(ids - cancelled), server.sender(_shared.QUEUE))
        except Unavailable as error:
            raise OperationalError(str(error)) from error
        return cancelled == ids


class AsyncResult(result.AsyncResult):
    def get(self, timeout: float | None = None, *args: Any, **options: Any) -> Any:
        """Waits in parts, since Celery calls the `on_interval` of a single result only once."""
        watch, deadline = Watch(self), time.monotonic() + (math.inf if timeout is None else timeout)
        while watch.due < deadline:
            try:
                return super().get(max(watch.due - time.monotonic(), 0.01), *args, **options)
            except exceptions.TimeoutError:
                if time.monotonic() < watch.due - 1:  # It is a task's own error.
                    raise
            watch.look()
            timeout = max(deadline - time.monotonic(), 0.01)
        return super().get(timeout, *args, **options)

    wait = get


class GroupResult(result.GroupResult):
    def join_native(self, *args: Any, on_interval: Any = None, **options: Any) -> Any:
        watch = Watch(self)

        def on_each_interval() -> None:
            if on_interval:
                on_interval()
            if time.monotonic() >= watch.due:
                watch.look()

        return super().join_native(*args, on_interval=on_each_interval, **options)


class Watch:
    """Looks now and then whether the server has ended a task for which a caller waits."""

    def __init__(self, awaited: Any) -> None:
        self._awaited, self._since = awaited, time.monotonic()
        self.due = self._since + LOOK_EVERY_S
        self._round: Iterator[Any] = iter(())

    def look(self) -> None:
        try:
            self._look(self._awaited.app)
        except JobNotFound:
            raise
        except Error:
            pass  # The result may still arrive.
        now = time.monotonic()
        self.due = now + min(LOOK_EVERY_S + (now - self._since) / 10, LOOK_EVERY_MAX_S)

    def _look(self, app: Any) -> None:
        if not is_waybill(connection := app.connection_for_write()):
            return
        if len(tasks := list(itertools.islice(self._round, TASKS_PER_LOOK))) < TASKS_PER_LOOK:
            self._round = unfinished(self._awaited)
            tasks = tasks or list(itertools.islice(self._round, TASKS_PER_LOOK))
        for task in tasks:
            look_for(task, server_of(connection))


def look_for(task: Any, server: Server) -> None:
    """Records an end that the server has decided. Raises `JobNotFound` if the job is gone."""
    jobs, home = {}, server.sightings.get(key := label_of(task.id))
    for queue in filter(None, {home, *task_queues(task.app)}):
        with contextlib.suppress(Rejected):
            jobs[queue] = server.find_task(queue, task.id, is_patient=False)
    if not any(jobs.values()):
        if home in jobs and not task.ready():
            # It is not recorded, since a worker that has begun the task may yet store a result.
            raise JobNotFound(
                f"task {task.id} has no result, and queue {home} no longer has its job: "
                "the queue was deleted or purged, or the result is past its retention"
            )
        return
    queue, job = max(jobs.items(), key=lambda it: it[1].get("storedAt", 0))
    if not has_ended(job):
        server.sightings[key] = queue
    elif job["state"] not in UNSUCCESSFUL:
        server.sightings.pop(key, None)  # Other tasks may have replaced it.
    elif is_left_to_others(job) and not (task.ready() or is_earlier_run(task, queue, job, server)):
        record(task.backend, Context(id=task.id, reply_to=task.app.thread_oid), job)


def is_earlier_run(task: Any, queue: str, job: Fields, server: Server) -> bool:
    """An id may be used again, and a chain sends a step only after the step before it."""
    if task.parent is not None and not task.parent.ready():
        return True
    # If a worker has recorded the end and the task has no result, then somebody has forgotten it.
    path = f"topics/%25RESULT%25{name_of(queue)}/groups/{GROUP}/keys/{job['messageId']}"
    with contextlib.suppress(Rejected):
        end = block(server.channel(queue).transport.call("GET", path, timeout=LOOK_EVERY_S))
        return has_ended(end) and not isinstance(task.backend, RPCBackend)
    return False


def unfinished(awaited: Any) -> Iterator[Any]:
    """Yields the tasks of a result, of its members and of its predecessors."""
    nodes, seen = [awaited], {id(None)}
    while nodes:
        if id(node := nodes.pop()) not in seen:
            seen.add(id(node))
            nodes.append(node.parent)
            if isinstance(node, result.ResultSet):
                nodes += node.results
            elif not node._cache:
                yield node
