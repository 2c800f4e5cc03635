"""Job queues for long work. Begin with `Queue`."""

from ._call import Call
from ._client import Client
from ._errors import Error, JobFailed, JobNotFound, Rejected, Unavailable
from ._function import Function
from ._hooks import Send
from ._job import Job
from ._outcomes import Fail, RetryAfter, Snooze, Stopped
from ._output import Output
from ._queue import Queue, awork, work
from ._run import Child, Run
from ._schedule import Schedule, Schedules
from ._wire import Status

__all__ = [
    "Call",
    "Child",
    "Client",
    "Error",
    "Fail",
    "Function",
    "Job",
    "JobFailed",
    "JobNotFound",
    "Output",
    "Queue",
    "Rejected",
    "RetryAfter",
    "Run",
    "Schedule",
    "Schedules",
    "Send",
    "Snooze",
    "Status",
    "Stopped",
    "Unavailable",
    "awork",
    "work",
]
