"""Turns the end of a task into the outcome of its job, and the stop of a job into its end."""

# mypy: allow-untyped-calls, allow-subclassing-any, disable-error-code="import-untyped"
import concurrent.futures
import contextlib
import os
import signal
import time
from dataclasses import dataclass, field
from typing import Any, Literal

from billiard.einfo import ExceptionInfo, ExceptionWithTraceback
from celery.exceptions import Ignore, Retry, TaskRevokedError, WorkerLostError
from celery.utils.functional import noop
from celery.worker import request, state
from kombu.exceptions import DecodeError

from .._attempt import Outcome
from .._outcomes import Fail, Stopped, describe
from .._wire import log, printable
from . import _loop
from ._current import DELIVERY
from ._ends import RECORDED
from ._intake import ACK, REVOKED, Lease

KILL_AFTER_S = 30


@dataclass
class Course:
    """What Celery has done with a task."""

    # The types of the events that it has issued, even if events are off.
    events: set[str] = field(default_factory=set)
    answer: Literal["ack", "reject", "requeue"] | None = None
    error: str | None = None
    retry: str = ""
    # Whether Celery has stored the failure, and called its errbacks and signals.
    is_recorded: bool = True

    def outcome(self) -> Outcome:
        if "task-revoked" in self.events:
            return REVOKED
        if self.answer == "requeue":
            return "nack", {"error": self.error}
        if "task-retried" in self.events:
            return "ack", {"result": {"retry": self.retry}}
        if "task-succeeded" in self.events or (self.answer == "ack" and not self.error):
            return ACK
        failure = {"retry": False, "error": self.error or "rejected"}
        if self.is_recorded:
            return "nack", failure | {"result": RECORDED}
        # Without an answer, Celery expects the task to come back. That must use an attempt.
        return "nack", failure if self.answer else {"error": self.error}


class Request(request.Request):
    """It is mixed into each task's own class of requests, in the worker's main process."""

    pool: Any
    _is_deciding = False

    def __init_subclass__(cls) -> None:
        # Celery derives a last class, whose two methods call no others.
        on_success = vars(cls).get("on_success")
        execute = vars(cls).get("execute_using_pool")
        if not (on_success and execute):
            return

        def on_return(self: Request, returned: Any, **options: Any) -> Any:
            if isinstance(returned, ExceptionInfo):  # a BaseException, outside `prefork`
                return self.on_failure(returned)
            if returned == (False, None, None) and self._is_stopped():  # a killed greenlet
                return self._end_stopped()
            return on_success(self, returned, **options)

        def execute_and_watch(self: Request, pool: Any, **options: Any) -> Any:
            running = execute(self, pool, **options)
            # These pools call nothing back if an error escapes from Celery's own code.
            if hasattr(running, "f"):
                running.f.add_done_callback(self._on_thread_end)
            elif hasattr(running, "link_exception"):
                running.link_exception(lambda greenlet: self._abandon(greenlet.exception))
            return running

        cls.on_success, cls.execute_using_pool = on_return, execute_and_watch

    def __init__(self, message: Any, *args: Any, **options: Any) -> None:
        self._lease: Lease | None = getattr(message, "lease", None)
        self._course = Course()
        self._received_at = time.time()
        if self._lease:
            message.properties[DELIVERY] = self._lease.delivery.message.to_fields() | {"body": ""}
            options |= {"on_ack": noop, "on_reject": noop}  # `_settle` takes their place.
        try:
            super().__init__(message, *args, **options)
            _hard, _soft = self.time_limits  # Celery would do so only after taking a slot.
        except Exception as error:
            # Any other class of error would end the worker.
            raise DecodeError(f"the task has invalid headers: {error!r}") from error

    @property
    def eta(self) -> Any:
        """The server's word counts, as after `waybill job run`."""
        eta = super().eta
        return None if self._lease and eta and eta.timestamp() > self._received_at + 1 else eta

    def revoked(self) -> bool:
        if self._is_stopped():
            self._end_stopped()
            return True
        return bool(super().revoked())

    def on_accepted(self, pid: int, time_accepted: float) -> None:
        is_here = pid == os.getpid()
        if is_here and self.revoked():  # A prefetched task has waited inside the pool `threads`.
            raise TaskRevokedError(self.id)
        super().on_accepted(pid, time_accepted)
        if not (lease := self._lease):
            return
        lease.has_begun = True
        if not lease.is_settled:
            lease.on_stop = self._stop
            if lease.job.stopping:
                self._stop()
        elif is_here or self.pool.is_green:
            # The task may kill this process, and after an early ack it must not run again.
            concurrent.futures.wait([lease.reported], lease.delivery.channel.timeout)

    def on_timeout(self, soft: bool, timeout: float) -> None:
        if not soft:
            self._course.error = f"TimeLimitExceeded: the task has run for over {timeout} s"
        super().on_timeout(soft, timeout)

    def on_failure(
        self, exc_info: Any, send_failed_event: bool = True, return_ok: bool = False
    ) -> None:
        """Celery acknowledges before it says what the end is, or raises without doing either."""
        error, course = exc_info.exception, self._course
        if isinstance(error, ExceptionWithTraceback):
            error = error.exc
        if not isinstance(error, Retry) and (self._is_stopped() or isinstance(error, Stopped)):
            return self._end_stopped()
        if isinstance(error, Retry | WorkerLostError):
            course.retry = printable(str(error)[:1000])
        if not isinstance(error, Retry | Ignore):
            first_line = describe(error).partition("\n")[0]
            course.error = describe(Fail(f"{first_line}\n{exc_info.traceback.rstrip()}"))
        # With `return_ok`, the task's own process has recorded the failure.
        course.is_recorded, self._is_deciding = return_ok, True
        try:
            super().on_failure(exc_info, send_failed_event, return_ok)
            course.is_recorded = return_ok or course.answer is not None
        finally:
            self._is_deciding = False
            self._settle()

    def send_event(self, type: str, **fields: Any) -> None:
        self._course.events.add(type)
        super().send_event(type, **fields)

    def acknowledge(self) -> None:
        self._course.answer = self._course.answer or "ack"
        self._settle()
        super().acknowledge()

    def reject(self, requeue: bool = False) -> None:
        self._course.answer = self._course.answer or ("requeue" if requeue else "reject")
        self._settle()
        super().reject(requeue)

    def cancel(self, *args: Any, **options: Any) -> None:
        """A cold shutdown calls it, and must not use an attempt."""
        if self._lease:
            self._lease.job.stopping = self._lease.job.stopping or "shutdown"
        super().cancel(*args, **options)

    def _settle(self) -> None:
        """The only place where Celery's decision becomes the job's outcome."""
        if self._lease and not self._is_deciding:
            self.message.channel.settle(self.message.delivery_tag, self._course.outcome())

    def _on_thread_end(self, future: concurrent.futures.Future[None]) -> None:
        if not future.cancelled() and (error := future.exception()):
            self._abandon(error)

    def _abandon(self, error: BaseException) -> None:
        state.task_ready(self)
        self._course.error, self._course.is_recorded = describe(error), False
        self._settle()

    def _is_stopped(self) -> bool:
        return bool(self._lease and self._lease.job.stopping and not self.acknowledged)

    def _stop(self) -> None:
        """Runs on the background loop. The task keeps its slot until the pool reports its end."""
        assert self._lease
        log.warning("stopping task %s: %s", self.humaninfo(), self._lease.job.stopping)
        if self._lease.job.stopping == "cancelled":
            # A task that cannot be terminated must at least not start its successors.
            for successors in ("chain", "callbacks"):
                (self.request_dict.get(successors) or []).clear()
        self._signal(signal.SIGTERM)
        if not self.pool.is_green:  # Native code does not run Python's handler of SIGTERM.
            _loop.later(KILL_AFTER_S, self._signal, signal.SIGKILL)

    def _signal(self, number: int) -> None:
        if self._lease and not self._lease.is_settled:
            with contextlib.suppress(NotImplementedError, AttributeError):  # The pool may be gone.
                self.pool.terminate_job(self.worker_pid, number)

    def _end_stopped(self) -> None:
        """Leaves the result alone: the task runs again, or its end is recorded from the server."""
        state.task_ready(self)
        if self._lease:
            self._lease.settle_stopped()
        self.acknowledge()
