"""What worker.py and session_worker.py share: the job, the calls, and the loop that receives."""

import json
import os
import signal
import sys
import time
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from http.client import HTTPException
from threading import Event
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

API = f"http://{os.getenv('ROCKETMQ_ENDPOINTS', '127.0.0.1:8081')}/v1"
TOPIC, GROUP = "greetings", "greeters"
Job = dict[str, Any]
Work = Callable[[Job, Event], str]
draining = Event()


def greet(job: Job, stop: Event) -> str:
    """Your work. `stop` is set when the job is cancelled, has timed out, or runs elsewhere."""
    if stop.wait(float(job.get("properties", {}).get("seconds", 0))):
        raise InterruptedError("the job was stopped")
    return f"hello {job['body']}"


def call(path: str, fields: object, until: Event | None = None, method: str = "POST") -> Any:
    """Repeats a call through an outage. Returns None if the lease is lost, or `until` ends that."""
    request = Request(f"{API}/{path}", json.dumps(fields).encode(), method=method)
    while True:
        try:
            with urlopen(request, timeout=15) as response:
                return json.load(response)
        except (OSError, HTTPException, json.JSONDecodeError) as error:
            if isinstance(error, HTTPError) and error.code not in (408, 429, 500, 502, 503, 504):
                if error.code == 409:
                    return None
                raise RuntimeError(error.read().decode()) from error
            if until and until.is_set():
                return None
            print(f"{error}, retrying", file=sys.stderr)
        time.sleep(0.5)


def run(work: Work, job: Job, stop: Event) -> None:
    """Runs a job, and reports its outcome."""
    lease = f"leases/{job['receiptHandle']}"
    try:
        call(f"{lease}/ack", {"result": work(job, stop)})
    except Exception as error:  # A result that cannot be stored fails its job too.
        call(f"{lease}/nack", {"error": repr(error)[:500]})


def receive(handle: Callable[[Job], None], concurrency: int, **fields: object) -> None:
    """Handles each job on a thread. After SIGTERM, it returns when the last job has ended."""
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: draining.set())
    running: set[Future[None]] = set()
    with ThreadPoolExecutor(concurrency) as threads:
        while not draining.is_set():
            # With the same attemptId, a repeated call gets the job of a response that was lost.
            fields |= {"waitMs": 5000, "attemptId": os.urandom(16).hex()}
            if got := call(f"topics/{TOPIC}/groups/{GROUP}/receive", fields, until=draining):
                running |= {threads.submit(handle, job) for job in got["messages"]}
            is_full = len(running) == concurrency
            ended, running = wait(running, None if is_full else 0, FIRST_COMPLETED)
            for future in ended:
                future.result()
    for future in running:
        future.result()
