"""Sample 5: job queues, their ends, and sessions."""

import time
from functools import partial

from stored.expect import DAY, either, same, settles
from stored.queue import Queue
from stored.server import quote

SETTINGS = {
    "tuned": dict(
        retries=12,
        retryDelayMs=7_000,
        maxRetryDelayMs=90_000,
        jobTimeoutMs=7_200_000,
        stallTimeoutMs=600_000,
        expireAfterMs=86_400_000,
        keepFailedMs=90 * DAY * 1000,
        concurrencyLimit=20,
        rateLimit="30/m",
        tenantConcurrencyLimit=4,
        tenantRateLimit="6/h",
        maxUnfinished=100_000,
        maxUnfinishedBytes=1 << 30,
    ),
    "usual": dict(
        retries=5,
        retryDelayMs=5_000,
        maxRetryDelayMs=3_600_000,
        keepFailedMs=30 * DAY * 1000,
        ordered=False,
    ),
    "steps": dict(ordered=True),
    "shop%invoices": dict(retries=1),
    "narrow": dict(maxUnfinished=2),
}
# state, attempts, result, error and checkpoint
ENDS = {
    "second-try": ("succeeded", 2, "fertig – 完成", None, None),
    "hopeless": ("failed", 2, None, "OSError: no codec\n  at frame 7", "frame 7"),
    "dismissed": ("failed", 1, None, "not wanted", None),
    "unwanted": ("cancelled",),
    "called-off": ("cancelled",),
    "stale": ("expired",),
}
SESSIONS = {"last-chance": "node-1@a1", "patient": "node-2@b2", "steady": "node-3@c3"}


def history(status):
    return [
        [one.get(field) for field in ("attempt", "worker", "startedAt", "endedAt", "error")]
        for one in status.get("history", [])
    ]


def check_settings(server, _given):
    for name, wanted in SETTINGS.items():
        found = Queue(server, name).call("GET", f"queues/{quote(name)}")["settings"]
        same(f"settings of {name}", {key: found.get(key, False) for key in wanted}, wanted)
    server.command("queue", "update", "usual", "--keep-failed", "default")
    assert "keepFailedMs" not in Queue(server, "usual").describe()["settings"]
    resting, narrow = Queue(server, "resting"), Queue(server, "narrow")
    same(
        "a paused queue",
        (
            resting.call("GET", "queues/resting")["paused"],
            resting.receive(),
            resting.state("asleep"),
        ),
        (True, None, "waiting"),
    )
    same("a job in a namespace", Queue(server, "shop%invoices").state("invoice-17"), "waiting")
    same(
        "a send to a full queue",
        narrow.attempt("POST", f"{narrow.topic}/messages", body="third")[0],
        503,
    )


def check_ends(server, given):
    """Every kind of end, with its attempts.

    No failed job grows older while the broker is stopped."""
    videos, hasty = Queue(server, "videos"), Queue(server, "hasty")
    for name, end in ENDS.items():
        same(
            f"the end of {name}",
            videos.status(name, "state", "attempts", "result", "error", "checkpoint")[: len(end)],
            end,
        )
        same(
            f"the function and the time of {name}",
            videos.status(name, "tag", "endedAt"),
            ("encode", given["endedAt"][name]),
        )
    for name, attempts in given["histories"].items():
        same(f"the attempts of {name}", history(videos.status(name))[: len(attempts)], attempts)
    same(
        "the lists",
        [videos.listed(state) for state in ("succeeded", "failed", "expired", "cancelled")],
        [["second-try"], ["hopeless"], ["stale"], ["called-off", "unwanted"]],
    )
    same(
        "an attempt that has timed out",
        (hasty.state("endless"), "--job-timeout" in history(hasty.status("endless"))[0][-1]),
        ("failed", True),
    )
    hasty.report(given["handles"]["endless"], "ack", result="late")
    same(
        "its late success",
        (hasty.status("endless", "state", "result"), hasty.listed("failed")),
        (("succeeded", "late"), []),
    )


def check_unfinished(server, given):
    videos = Queue(server, "videos")
    if time.time() < given["seconds"] + 7 * DAY - 3600:
        same(
            "a snooze with its progress",
            (videos.state("parent"), videos.status("parent")["progress"]["text"]),
            ("retrying", "212 of 300"),
        )
    settles(
        "a delay of a year",
        lambda: videos.state("next-year"),
        either(given["seconds"] + 365 * DAY, "scheduled", "waiting"),
    )
    for name in (*ENDS, "retried", "redriven", "next-year"):
        same(f"a second send of {name}", videos.send(name).get("repeat"), True)
    same(
        "unique keys",
        [
            videos.send(f"again-{key}", uniqueKey=key, delayMs=DAY * 1000)["messageId"]
            for key in ("taken", "distant", "freed")
        ],
        ["retried", "next-year", "again-freed"],
    )
    videos.act("retry", all=True)
    videos.act("run", id="next-year")
    videos.act("redrive", id="hopeless")
    same(
        "the next deliveries",
        {
            job["messageId"]: (
                job["deliveryAttempt"],
                job.get("checkpoint"),
                job["properties"].get("tenant"),
            )
            for job in videos.finish_all(5)
        },
        {
            "retried": (2, "frame 2", "acme"),
            "parent": (1, None, None),
            "redriven": (1, "frame 3", None),
            "next-year": (1, None, "globex"),
            "hopeless": (1, "frame 7", None),
        },
    )


def check_marks(server, _given):
    """The results and dead letters of these jobs are purged, so only marks and the rows of ends
    tell how they ended."""
    marked, late = Queue(server, "marked"), Queue(server, "plain", "late-comers")
    same(
        "successes without their results",
        {marked.status(f"good-{n}", "state", "endedAt") for n in range(0, 300, 23)},
        {("succeeded", None)},
    )
    same(
        "a failure without its dead letter",
        marked.status("bad", "state", "error"),
        ("failed", "out of memory"),
    )
    same(
        "a job that a reset has skipped",
        marked.status("skipped", "state", "cause"),
        ("failed", "skipped"),
    )
    same(
        "jobs from before and after results were switched on",
        [late.status(name, "state", "cause") for name in ("before", "after")],
        [("finished", "unknown"), ("succeeded", None)],
    )


def check_carried(server, given):
    """Retention has dropped the segment in which all this was first written."""
    marathon = Queue(server, "marathon")
    same(
        "a moved failure",
        marathon.status("fallen", "state", "error", "checkpoint"),
        ("failed", "cramp", "kilometre 30"),
    )
    same("a moved result", marathon.status("finisher", "state", "result"), ("succeeded", "2:01:09"))
    settles(
        "a moved delay of a year",
        lambda: marathon.state("rematch"),
        either(given["seconds"] + 365 * DAY, "scheduled", "waiting"),
    )
    same(
        "moved ids",
        [
            marathon.send(name).get("repeat")
            for name in ("fallen", "finisher", "rematch", "straggler")
        ],
        [True] * 4,
    )
    same("a moved unique key", marathon.send("again", uniqueKey="last")["messageId"], "straggler")
    marathon.act("redrive", id="fallen")
    marathon.act("run", all=True)
    same(
        "moved jobs",
        sorted(job["body"] for job in marathon.finish_all(3)),
        ["fallen", "rematch", "straggler"],
    )


def check_order(server, given):
    ranked, steps = Queue(server, "ranked"), Queue(server, "steps")
    got = [job["body"] for job in ranked.finish_all(7)]
    same("order by priority", (got[0], len(got), got[-1]), ("urgent", 7, "idle"))
    same("the turn of a quiet tenant", "globex-0" in got[1:3], True)
    steps.act("retry", all=True)
    got = [job["body"] for job in steps.finish_all(4)]
    same(
        "order for each key",
        [[name for name in got if name.startswith(key)] for key in "ab"],
        [["a-0", "a-1", "a-2"], ["b-1"]],
    )
    reader = Queue(server, "%TRANSIENT%commands")
    same(
        "a reader's cursor",
        [
            one["body"]
            for one in reader.call(
                "GET", f"{reader.topic}/messages?after={quote(given['cursor'])}"
            )["messages"]
        ],
        ["reload"],
    )


def check_sessions(server, given):
    """One worker lost only the broker.

    Two were cut off before, and get their jobs back if their job timeout of a week allows."""
    with (steady := Queue(server, "steady")).session(SESSIONS["steady"]):
        steady.report(given["handles"]["steady"], "ack", result="through")
        same(
            "the job of a session",
            steady.status("job", "state", "attempts", "result"),
            ("succeeded", 1, "through"),
        )
    if time.time() > given["seconds"] + 7 * DAY - 3600:
        return
    for name, meanwhile in (("last-chance", "failed"), ("patient", "waiting")):
        queue = Queue(server, name)
        settles(f"the job of an absent worker in {name}", partial(queue.state, "job"), [meanwhile])
        with queue.session(SESSIONS[name]):
            settles(
                "that job after the worker's return",
                partial(queue.status, "job", "state", "attempts", "checkpoint"),
                [("running", 1, "half way")],
            )
            same("its dead letter", queue.listed("failed"), [])


def check_merged(server, _given):
    """A job queue that a draining broker has transferred to this one."""
    moving = Queue(server, "moving")
    same(
        "a transferred result",
        moving.status("ended", "state", "result"),
        ("succeeded", "elsewhere"),
    )
    same(
        "a transferred failure", moving.status("broken", "state", "error"), ("failed", "bad input")
    )
    same("a transferred error", [one[-1] for one in history(moving.status("begun"))], ["HTTP 429"])
    same(
        "transferred ids",
        [moving.send(name).get("repeat") for name in ("ended", "broken", "begun", "distant")],
        [True] * 4,
    )
    moving.act("redrive", id="broken")
    moving.act("run", all=True)
    same(
        "transferred jobs",
        {job["body"]: job.get("checkpoint") for job in moving.finish_all(3)},
        {"broken": None, "distant": None, "begun": "half way"},
    )


EVERYTHING = (
    check_sessions,
    check_settings,
    check_ends,
    check_unfinished,
    check_marks,
    check_carried,
    check_order,
)
