"""The task of the drawn comparison, which ends in the way that it is told and notes its signals."""

import asyncio
import os
import signal
import sys
import threading
import time
from typing import Any

from celery import shared_task, signals
from celery.exceptions import Ignore, Reject
from shop import write


class Unpicklable(Exception):
    def __init__(self) -> None:
        super().__init__("with a lock")
        self.lock = threading.Lock()


RAISED = {
    "error": ValueError,
    "stop iteration": StopIteration,
    "timeout error": TimeoutError,
    "unpicklable": Unpicklable,
    "ignore": Ignore,
    "reject": lambda: Reject("no", requeue=False),
    "memory": MemoryError,
}
# These happen only at a task's first start, since Redis would repeat some for ever.
ONCE = {
    "requeue": lambda: throw(Reject("later", requeue=True)),
    "exit": lambda: sys.exit(3),
    "cancelled": lambda: throw(asyncio.CancelledError()),
    "kill": lambda: os.kill(os.getpid(), signal.SIGKILL),
    "soft limit": lambda: time.sleep(600),
}


def throw(error: BaseException) -> None:
    raise error


@shared_task(name="act", bind=True, max_retries=1, default_retry_delay=0)
def act(self: Any, ending: str) -> object:
    write(f"drawn {self.request.id} start")
    is_first = not os.path.exists(self.request.id)
    open(self.request.id, "w").close()
    if ending in RAISED:
        raise RAISED[ending]()
    if ending in ONCE and is_first:
        ONCE[ending]()
    if ending == "retries in vain" or (ending == "retry" and is_first):
        raise self.retry(exc=OSError("not yet"))
    return object() if ending == "unserializable" else ending


@shared_task(name="on_error")
def on_error(request: Any, error: BaseException, _traceback: object) -> None:
    write(f"drawn {request.id} errback {type(error).__name__}")


def listen(name: str) -> None:
    def note(sender: Any, task_id: str | None = None, request: Any = None, **_: object) -> None:
        write(f"drawn {task_id or (request or sender.request).id} {name}")

    getattr(signals, name).connect(note, weak=False)


if "SHOP" in os.environ:
    for kind in ("received", "prerun", "postrun", "success", "failure", "retry", "revoked"):
        listen(f"task_{kind}")
