"""The exceptions that end an attempt, and the nack that each becomes."""

import os
import traceback
from collections.abc import Sequence

from ._errors import JobFailed
from ._wire import Duration, Fields, millis, printable

# The server keeps less, also from both ends.
ERROR_END_CHARS = 2000
OWN_FILES = os.path.dirname(__file__) + os.sep
STUCK: Fields = {"stuck": True, "error": "the function ignores its stop, and cannot be interrupted"}


class Fail(Exception):
    """Raise it to fail the job without a retry."""


class RetryAfter(Exception):
    """Raise it to fail this attempt, and to choose the delay before the next."""

    def __init__(self, delay: Duration, message: str = "") -> None:
        super().__init__(delay, message)
        self._nack = {"delayMs": millis(delay)}

    def __str__(self) -> str:
        return str(self.args[1])


class Snooze(BaseException):
    """Raise it to run the job again after a delay, without using an attempt."""

    def __init__(self, delay: Duration) -> None:
        super().__init__(delay)
        self._nack: Fields = {"count": False, "delayMs": millis(delay)}


class Stopped(BaseException):
    """The job must stop, for the reason in `job.stopping`. Clean up, and let it pass."""


def meaning_of(error: BaseException) -> BaseException:
    """Returns the error that decides the outcome, also from within an exception group."""
    if not isinstance(error, BaseExceptionGroup):
        return error
    errors = leaves_of(error)
    # No retry can mend these, whatever else has gone wrong.
    for leaf in errors:
        if isinstance(leaf, Fail | JobFailed):
            return leaf
    retries = [leaf for leaf in errors if isinstance(leaf, RetryAfter)]
    snoozes = [leaf for leaf in errors if isinstance(leaf, Snooze)]
    if len(retries) + len(snoozes) < len(errors):
        return error
    waits: Sequence[RetryAfter | Snooze] = retries or snoozes
    return max(waits, key=lambda wait: wait._nack.get("delayMs") or 0)


def leaves_of(error: BaseException) -> list[BaseException]:
    if not isinstance(error, BaseExceptionGroup):
        return [error]
    return [leaf for member in error.exceptions for leaf in leaves_of(member)]


def nack_for(error: BaseException) -> Fields:
    if isinstance(error, Snooze):
        return error._nack
    if isinstance(error, RetryAfter):
        return error._nack | {"error": describe(error)}
    if isinstance(error, Fail):
        return {"retry": False, "error": describe(error)}
    return {"retry": not isinstance(error, JobFailed), "error": describe(error)}


def describe(error: BaseException) -> str:
    if isinstance(error, Fail | RetryAfter):
        text = str(error) or type(error).__name__
        if error.__cause__:
            text += f"\nCaused by {with_traceback(error.__cause__)}"
    else:
        text = with_traceback(error)
    if len(text) > 2 * ERROR_END_CHARS:
        text = f"{text[:ERROR_END_CHARS]}…{text[-ERROR_END_CHARS:]}"
    return printable(text)


def with_traceback(error: BaseException) -> str:
    # Unlike `str`, this survives an exception whose own `__str__` raises.
    report = traceback.TracebackException.from_exception(error)
    while report.stack and report.stack[0].filename.startswith(OWN_FILES):
        del report.stack[0]  # The library's frames would crowd out the job's.
    return f"{type(error).__name__}: {report}\n{''.join(report.format()).rstrip()}"
