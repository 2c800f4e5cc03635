"""Turns the end of a task into the outcome of its job, and the stop of a job into its end."""

# mypy: allow-untyped-calls, allow-subclassing-any, disable-error-code="import-untyped"
import contextlib
import signal
import time
from typing import Any

from billiard.einfo import ExceptionInfo
from celery.exceptions import Ignore, Retry
from celery.worker import request, state
from kombu.exceptions import DecodeError

from .._attempt import Outcome
from .._outcomes import Fail, Stopped, describe
from .._wire import log, printable
from . import _loop
from ._current import DELIVERY
from ._ends import RECORDED
from ._intake import ACK, Lease

KILL_AFTER_S = 30


class Request(request.Request):
    """It is mixed into each task's own class of requests, in the worker's main process."""

    pool: Any
    _error: str | None = None
    _success = ACK

    def __init_subclass__(cls) -> None:
        # Celery derives a last class, whose `on_success` calls no other.
        if not (on_success := vars(cls).get("on_success")):
            return

        def on_return(self: Request, returned: Any, **options: Any) -> Any:
            if isinstance(returned, ExceptionInfo):  # a BaseException, outside `prefork`
                return self.on_failure(returned)
            if returned == (False, None, None) and self._is_stopped():  # a killed greenlet
                return self._end_stopped()
            return on_success(self, returned, **options)

        cls.on_success = on_return

    def __init__(self, message: Any, *args: Any, **options: Any) -> None:
        self._lease: Lease | None = getattr(message, "lease", None)
        if self._lease:
            message.properties[DELIVERY] = self._lease.delivery.message.to_fields() | {"body": ""}
            # Celery would leave these to its loop, which stands still during a shutdown.
            options |= {"on_ack": message.ack_log_error, "on_reject": message.reject_log_error}
        try:
            super().__init__(message, *args, **options)
            _hard, _soft = self.time_limits  # Celery would do so only after taking a slot.
        except Exception as error:
            # Any other class of error would end the worker.
            raise DecodeError(f"the task has invalid headers: {error!r}") from error
        if self._lease and self.eta and self.eta.timestamp() > time.time() + 1:
            self._eta = None  # The server's word counts, as after `waybill job run`.

    def revoked(self) -> bool:
        if self._is_stopped():
            self._end_stopped()
            return True
        return bool(super().revoked())

    def on_accepted(self, pid: int, time_accepted: float) -> None:
        super().on_accepted(pid, time_accepted)
        if self._lease and not self._lease.is_settled:
            self._lease.on_stop = self._stop
            if self._lease.job.stopping:
                self._stop()

    def on_timeout(self, soft: bool, timeout: float) -> None:
        if not soft:
            self._error = f"TimeLimitExceeded: the task has run for over {timeout} s"
        super().on_timeout(soft, timeout)

    def on_failure(self, exc_info: Any, *args: Any, **options: Any) -> Any:
        error = exc_info.exception
        if type(error).__name__ == "ExceptionWithTraceback":
            error = error.exc
        if isinstance(error, Retry):
            self._success = "ack", {"result": {"retry": printable(str(error)[:1000])}}
        elif self._is_stopped() or isinstance(error, Stopped):
            return self._end_stopped()
        elif not isinstance(error, Ignore):
            first_line = describe(error).partition("\n")[0]
            self._error = describe(Fail(f"{first_line}\n{exc_info.traceback.rstrip()}"))
        return super().on_failure(exc_info, *args, **options)

    def acknowledge(self) -> None:
        if self._lease:
            self._lease.settle(self._failure() if self._error else self._success)
        super().acknowledge()

    def reject(self, requeue: bool = False) -> None:
        if self._lease:
            self._lease.settle(("nack", {"error": self._error}) if requeue else self._failure())
        super().reject(requeue)

    def cancel(self, *args: Any, **options: Any) -> None:
        """A cold shutdown calls it, and must not use an attempt."""
        if self._lease:
            self._lease.job.stopping = self._lease.job.stopping or "shutdown"
        super().cancel(*args, **options)

    def _announce_revoked(self, *args: Any, **options: Any) -> None:
        if self._lease and not self._lease.is_settled:
            self._lease.is_revoked = True
        super()._announce_revoked(*args, **options)

    def _failure(self) -> Outcome:
        return "nack", {"retry": False, "error": self._error or "rejected", "result": RECORDED}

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
