"""The probe of the Python library. ../README.md says what it does."""

import asyncio
import contextlib
import json
import os
import sys
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import waybill

HOUR_S = 3600
OPTIONS = {"uniqueKey": "unique_key", "orderKey": "order_key", "delayMs": "delay"}


def say(**fields: object) -> None:
    os.write(1, f"{json.dumps(fields)}\n".encode())


def wait(job: waybill.Job) -> None:
    while not os.path.exists("open"):
        if job.stopping:
            say(event="stopped", id=job.id, reason=job.stopping)
            raise waybill.Stopped
        time.sleep(0.05)


def calls_in_file(script: Any) -> list[Any]:
    return [script.call([], line) for line in Path("calls").read_text().splitlines()]


def gather_once(script: Any, job: waybill.Job) -> list[Any]:
    def make() -> list[Any]:
        say(event="make", id=job.id)
        return calls_in_file(script)

    return [[child.arguments["value"], child.result()] for child in job.gather("parts", make)]


async def side_by_side(script: Any, job: waybill.Job, parts: list[Any]) -> list[Any]:
    left, right = await asyncio.gather(
        job.agather("left", [script.call(**parts[0])]),
        job.agather("right", [script.call(**parts[1])]),
    )
    return [child.result() for child in left + right]


def careless(script: Any, job: waybill.Job, ending: object) -> object:
    answer: object = "false"
    with contextlib.suppress(BaseException):
        answer = job.gather("first", [script.call([], "true")])[0].result()
    with contextlib.suppress(BaseException):
        job.gather("second", [script.call([], answer)])
    with contextlib.suppress(BaseException):
        script.send([], answer)
    with contextlib.suppress(BaseException):
        job.save({"saved": answer})
    if (answer, ending) == ("false", "fail"):
        raise waybill.Fail("a failure")
    return answer


def define(queue: waybill.Queue) -> Any:
    @queue.job
    def script(
        job: waybill.Job, steps: list[str], value: Any = None, at: datetime | None = None
    ) -> Any:
        say(
            event="begin",
            id=job.id,
            attempt=job.attempt,
            lastAttempt=job.is_last_attempt,
            tenant=job.tenant,
            metadata=dict(job.metadata),
            tickMs=job.tick and round(job.tick.timestamp() * 1000),
        )
        if job.checkpoint is not None:
            return job.checkpoint["saved"]
        for step in steps:
            match step:
                case "save":
                    job.save({"saved": value})
                case "progress":
                    job.progress(0.5, "half")
                case "write":
                    job.write(value)
                case "wait":
                    wait(job)
                case "error":
                    raise ValueError("an error")
                case "crash":
                    sys.exit("a crash")
                case "fail":
                    raise waybill.Fail("a failure")
                case "retry-after":
                    raise waybill.RetryAfter(HOUR_S)
                case "snooze":
                    raise waybill.Snooze(HOUR_S)
                case "huge":
                    return "x" * 5_000_000
                case "time":
                    return at and round(at.timestamp() * 1000)
                case "send":
                    return script.send([], value).id
                case "gather":
                    children = job.gather("parts", [script.call(**part) for part in value])
                    return [child.result() for child in children]
                case "gather-file":
                    return [child.result() for child in job.gather("parts", calls_in_file(script))]
                case "gather-once":
                    return gather_once(script, job)
                case "side-by-side":
                    return side_by_side(script, job, value)
                case "careless":
                    return careless(script, job, value)
        return value

    return script


def answer(script: Any, request: dict[str, Any]) -> dict[str, object]:
    if request["do"] == "send":
        options = {OPTIONS.get(key, key): value for key, value in request["options"].items()}
        if "delay" in options:
            options["delay"] /= 1000
        at = datetime.fromtimestamp(request["atMs"] / 1000, UTC) if "atMs" in request else None
        return {"id": script.options(**options).send(request["steps"], request["value"], at).id}
    run = script.get(request["id"])
    if request["do"] == "result":
        return {"value": run.result()}
    if request["do"] == "output":
        parts = [[part.attempt, part.first, part.gap, part.text] for part in run.output()]
        return {"parts": parts}
    if request["do"] == "cancel":
        return {"cancelled": run.cancel()}
    status = run.status()
    return {"state": status.state, "attempts": status.attempts}


def call(name: str) -> None:
    script = define(waybill.Queue(name))
    for line in sys.stdin:
        try:
            say(**answer(script, json.loads(line)))
        except waybill.Rejected as error:
            say(error="rejected", code=error.code)
        except waybill.JobFailed as error:
            say(error="failed", state=error.status.state)
        except waybill.JobNotFound:
            say(error="not-found")
        except waybill.Unavailable:
            say(error="unavailable")
        except (ValueError, waybill.Error) as error:
            say(error="other", message=repr(error))


def work(concurrency: str, *names: str) -> None:
    limit = os.environ.get("PROBE_LIMIT")
    settings: dict[str, Any] = {"concurrency_limit": int(limit)} if limit else {}
    queues = [waybill.Queue(name, **settings) for name in names]
    scripts = [define(queue) for queue in queues]
    if cron := os.environ.get("PROBE_CRON"):
        queues[0].schedule(cron, scripts[0].call([], "tick"))
    waybill.work(*queues, concurrency=int(concurrency))


if sys.argv[1] == "call":
    call(sys.argv[2])
else:
    work(*sys.argv[2:])
