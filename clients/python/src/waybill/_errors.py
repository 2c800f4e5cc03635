"""The errors that callers catch."""

from ._wire import Fields, Status


class Error(Exception):
    """The base of the library's errors."""


class Unavailable(Error):
    """The server was unreachable, full or overloaded. The call may have taken effect."""

    _had_no_effect = _is_full = False


class Rejected(Error):
    """The server has refused the call, and would refuse it again. `code` is a stable name."""

    _http_status = 0

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code


class JobNotFound(Error):
    """The server has no such job, or no longer has its result."""


class JobFailed(Error):
    """A job has ended without a success. `status` has its state and its last error."""

    def __init__(self, status: Status) -> None:
        super().__init__(status)
        self.status = status

    def __str__(self) -> str:
        ending = f"job {self.status.id} has ended as {self.status.state}"
        return f"{ending}: {self.status.error}" if self.status.error else ending


def read_error(detail: Fields, http_status: int = 0) -> Error:
    """Converts the error of a response, or without a status that of an entry."""
    code, message = detail["code"], detail["message"]
    if detail.get("retryable") or http_status in (408, 429, 500, 502, 503, 504):
        unavailable = Unavailable(message)
        unavailable._is_full = detail.get("reason") == "QUEUE_FULL"
        unavailable._had_no_effect = unavailable._is_full or code == "TOO_MANY_REQUESTS"
        return unavailable
    if code == "UNKNOWN_CALL":
        message = "the server has no job queues; upgrade it to a version after 0.3.0"
    elif code == "UNAUTHORIZED":
        message += " (set WAYBILL_ACCESS_KEY and WAYBILL_SECRET_KEY)"
    rejected = Rejected(message, code)
    rejected._http_status = http_status
    return rejected


def is_queue_missing(error: object) -> bool:
    codes = ("TOPIC_NOT_FOUND", "CONSUMER_GROUP_NOT_FOUND")
    return isinstance(error, Rejected) and error.code in codes


def is_invalid(error: Rejected) -> bool:
    """Returns whether the content of the request is at fault."""
    return error._http_status in (400, 413)
