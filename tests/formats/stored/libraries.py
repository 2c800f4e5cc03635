"""What the libraries had begun in `libraries` of store-5, and how to ask for it with plain HTTP.

It asks for the work, and not for the form in which it is kept, which a migration may change.
"""

import base64
import json
import time
import zlib

from stored.expect import DAY, either, same, settles
from stored.queue import Queue
from stored.server import quote

PAGES = {"one": 0, "two words": 0, "drei Wörter hier": 1, "a b c d": 2, "五 个 词 在 这": 2}
COUNTS = [
    "1 words in era 0",
    "2 words in era 0",
    "3 words in era 1",
    "4 words in era 2",
    "5 words in era 2",
]


def own_value(job):
    """Returns a job's checkpoint without a library's envelope."""
    value = json.loads(job.get("checkpoint") or "null")
    return value.get("value") if isinstance(value, dict) and "$waybill" in value else value


def check_books(server, given, prefix):
    books, pages = Queue(server, f"{prefix}-books"), Queue(server, f"{prefix}-pages")

    def find(name):
        return books.attempt("GET", f"{books.jobs}/jobs/{quote(name)}?include=message")[1]

    tick, job = find(f"tick/yearly/{given['tick']}"), find(f"cron/yearly/{given['tick']}")
    same(
        f"the planned time of {prefix} that has no job yet, as its tick or as that job",
        "state" in job or json.loads(tick.get("message", {}).get("body", "{}")),
        "state" in job or {"schedule": "yearly", "at": given["tick"]},
    )

    # This spares the wait for the dead worker.
    server.command("lease", "release", "--group", books.name)
    taken, deadline = {}, time.monotonic() + 60
    while not {"total", "train"} <= set(taken) and time.monotonic() < deadline:
        books.act("retry", tag="total")
        books.act("retry", tag="train")
        if job := books.receive():
            taken[job["messageId"]] = job
    same(
        f"checkpoints of {prefix}",
        [own_value(taken.get(name, {})) for name in ("total", "train")],
        [{"prepared": 0}, [1, 1, 1]],
    )

    # The parent runs again, and makes the same calls. Only its last two children have not ended.
    calls = [
        {"tag": "count", "body": {"page": page, "era": era, "fonts": ["serif", "Grüße"]}}
        for page, era in PAGES.items()
    ]

    def join():
        return books.report(
            taken["total"]["receiptHandle"], "joins/counts", queue=pages.name, children=calls
        )

    join()
    pages.act("retry", all=True)
    ran = []
    while child := pages.receive(1.5 if len(ran) >= 2 else 20):
        ran.append((child["messageId"], child["properties"].get("tenant")))
        pages.report(
            child["receiptHandle"],
            "ack",
            result=json.dumps(f"{len(json.loads(child['body'])['page'].split())} words in era 2"),
        )
    same(
        f"the children of {prefix} that run",
        sorted(ran),
        [("total/counts/3", "acme"), ("total/counts/4", "acme")],
    )
    settles(
        f"the join of {prefix}",
        lambda: [json.loads(child.get("result", "null")) for child in join().get("children", [])],
        [COUNTS],
    )


def check_python(server, given):
    check_books(server, given, "py")


def check_typescript(server, given):
    check_books(server, given, "js")


def check_celery(server, given):
    """Each job's body is a message of kombu."""

    def tasks(queue, *states):
        found = [
            job
            for state in states
            for job in queue.call("GET", f"{queue.jobs}/jobs?state={state}&include=message")["jobs"]
        ]
        return [(job["tag"], job["message"]["body"]) for job in found]

    def read(tag, body):
        message = json.loads(body)
        arguments, _, canvas = json.loads(base64.b64decode(message["body"]))
        return (
            tag,
            arguments,
            [step["args"] for step in canvas["chain"] or []],
            message["properties"].get("waybill_checkpoint"),
        )

    celery, crowded = Queue(server, "celery"), Queue(server, "crowded")
    settles(
        "Celery's tasks",
        lambda: sorted(
            (read(*task) for task in tasks(celery, "scheduled", "waiting", "failed")), key=str
        ),
        [
            [
                ("add", [1, 2], [[100], [10]], None),
                ("add", [300, 0], [], None),
                ("bill", ["Grüße"], [], None),
                ("export", [4], [], "2"),
                ("flaky", [], [], None),
            ]
        ],
    )
    same("the task that has failed", [tag for tag, _ in tasks(celery, "failed")], ["flaky"])
    settles(
        "a task with a distant eta",
        lambda: celery.call("GET", f"{celery.jobs}/keys/distant")["state"],
        either(given["seconds"] + 300 * DAY, "scheduled", "waiting"),
    )
    bodies = "".join(
        zlib.decompress(base64.b64decode(body)).decode() if tag == "waybill.overflow" else body
        for tag, body in tasks(crowded, "scheduled", "waiting", "retrying")
    )
    same(
        "the tasks of a group, alone or in an overflow job",
        [n for n in range(1, 7) if f"({n}, -{n})" in bodies],
        [1, 2, 3, 4, 5, 6],
    )


EVERYTHING = (check_python, check_typescript, check_celery)
