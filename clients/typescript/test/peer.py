"""The Python side of python.test.ts: `peer.py QUEUE CRON send|parts|queue`."""

import json
import sys

import waybill

queue = waybill.Queue(sys.argv[1])
parts = waybill.Queue(f"{sys.argv[1]}-parts")


@parts.job
def part(job: waybill.Job, text: str) -> str:
    if not text:
        raise waybill.Fail("empty in Python")
    return f"py {text} {job.tenant}"


@queue.job
def whole(job: waybill.Job, texts: list[str]) -> list[str]:
    if job.checkpoint is None:
        job.save("begun in py")
    children = job.gather("parts", [part.call(text) for text in texts])
    return [str(job.checkpoint), *(child.result() for child in children)]


@queue.job
def report(job: waybill.Job) -> str:
    assert job.tick
    return f"py {job.tick:%Y-%m-%dT%H:%M:%SZ}"


queue.schedule(sys.argv[2], report.call())

if sys.argv[3] == "send":
    print(json.dumps(part.options(tenant="acme").send("ü").result()))
elif sys.argv[3] == "parts":
    parts.drain()
else:
    queue.drain()
