"""Copies the log records of a running job to its output."""

import contextlib
import functools
import logging
from collections.abc import Callable
from contextvars import ContextVar

from ._wire import log

FORMATTER = logging.Formatter("%(asctime)s %(levelname)s %(name)s: %(message)s")

write_of_job: ContextVar[Callable[[str], None] | None] = ContextVar("waybill_output", default=None)


def enter(write: Callable[[str], None] | None) -> None:
    """Sets where the records of this task go, and those of the threads that get its context."""
    if write:
        install()
    if write or write_of_job.get():
        write_of_job.set(write)


@functools.cache
def install() -> None:
    """A handler would miss loggers that do not propagate, and would turn `basicConfig` off."""
    call_handlers = logging.Logger.callHandlers

    def copy_and_call_handlers(self: logging.Logger, record: logging.LogRecord) -> None:
        # The library's own records may be about other jobs, whose requests this one shares.
        if (write := write_of_job.get()) and self is not log:
            # The application's handlers report a record that cannot be formatted.
            with contextlib.suppress(Exception):
                # A formatter leaves its text of a traceback in the record, for all later ones.
                write(FORMATTER.format(logging.makeLogRecord(vars(record))) + "\n")
        call_handlers(self, record)

    logging.Logger.callHandlers = copy_and_call_handlers  # type: ignore[method-assign]
