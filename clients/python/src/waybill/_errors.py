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
    _reason: str | None = None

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
    """Converts the error of a response or of an entry."""
    code, message = detail["code"], detail["message"]
    http_status = detail.get("status", http_status)
    if detail.get("retryable") or http_status in (408, 429, 500, 502, 503, 504):
        unavailable = Unavailable(message)
        unavailable._is_full = detail.get("reason") == "QUEUE_FULL"
        unavailable._had_no_effect = unavailable._is_full or code == "TOO_MANY_REQUESTS"
        return unavailable
    # An older server rejects the fields that it lacks, and only newer ones state a status.
    if "status" not in detail:
        return server_too_old()
    if code == "UNAUTHORIZED":
        message += " (set WAYBILL_ACCESS_KEY and WAYBILL_SECRET_KEY)"
    rejected = Rejected(message, code)
    rejected._http_status, rejected._reason = http_status, detail.get("reason")
    return rejected


def server_too_old() -> Rejected:
    advice = "upgrade its brokers and sidecars first, or install the library of their release"
    return Rejected(f"the server is older than this library; {advice}", "SERVER_TOO_OLD")


def is_queue_missing(error: object) -> bool:
    codes = ("TOPIC_NOT_FOUND", "CONSUMER_GROUP_NOT_FOUND")
    return isinstance(error, Rejected) and error.code in codes


def is_invalid(error: Rejected) -> bool:
    """Returns whether the content of the request is at fault."""
    return error._http_status in (400, 413)
