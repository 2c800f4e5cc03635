"""The work of a job, and a web application that does it. Each start and end is a line of a file."""

import json
import socket
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any


def work(name: str, seconds: float, attempt: object, must_stop: Callable[[], bool] = bool) -> None:
    """Takes this long, or until a file has the job's name."""

    def note(kind: str) -> None:
        with Path("events").open("a") as events:
            events.write(f"{kind} {name} {socket.gethostname()} {attempt}\n")

    note("started")
    end = time.monotonic() + seconds
    while time.monotonic() < end and not Path(name).exists():
        if must_stop():
            raise InterruptedError("the job must stop")
        time.sleep(0.5)
    note("finished")


def application(request: dict[str, Any], respond: Callable[..., object]) -> list[bytes]:
    if request["REQUEST_METHOD"] == "POST":
        work(**json.load(request["wsgi.input"]), attempt=request["HTTP_WAYBILL_ATTEMPT"])
    respond("200 OK", [])
    return [b"done"]
