"""Sample 6: joins, schedules, output, ids, tenants and homes."""

import datetime
import time

from stored.expect import DAY, becomes, same
from stored.queue import Queue

SETTINGS = {
    "retries": 3,
    "retryDelayMs": 7_000,
    "maxRetryDelayMs": 90_000,
    "retryJitterPercent": 20,
    "jobTimeoutMs": 7_200_000,
    "lateAfterMs": 600_000,
    "keepFailedMs": 90 * DAY * 1000,
    "keepResultsMs": 2 * DAY * 1000,
    "tenantConcurrencyLimit": 4,
    "maxUnfinished": 1_000,
}
NIGHTLY = {
    "cron": "30 2 * * *",
    "timezone": "Europe/Berlin",
    "overlap": "allow",
    "missed": "all",
    "paused": True,
    "job": {
        "tag": "report",
        "body": '{"region": "Süd"}',
        "tenant": "acme",
        "priority": 8,
        "retries": 9,
    },
}
LEAP = {
    "cron": "0 9 29 2 *",
    "timezone": "Asia/Shanghai",
    "overlap": "skip",
    "missed": "none",
    "paused": False,
    "job": {"tag": "leap", "body": "{}"},
}
LOG_LOST = "waybill_broker_log_lost"
CHARGES, EVENTS = [f"order-{n}" for n in range(16)], [f"event {n:02} – 事件" for n in range(50)]


def ends(join):
    return [
        (child["state"], child.get("result") or child.get("error"))
        for child in join.get("children", [])
    ] or join["state"]


def waits_for(queue, name):
    return [
        (join["name"], join["ended"], join["count"])
        for join in queue.status(name).get("waitsFor", [])
    ]


def resume(queue, given, name, join, finish_children):
    """Lets the children end.

    That alone must wake their parent, unless its longest snooze of 366 days is over anyway."""
    if time.time() < given["seconds"] + 365 * DAY:
        becomes(f"what {name} waits for", lambda: waits_for(queue, name), [join])
    finish_children()
    becomes(f"{name} after its children", lambda: queue.state(name), "waiting")
    job = queue.take(name)
    becomes(f"the join of {name}", lambda: queue.report(job, f"joins/{join[0]}")["state"], "ended")
    return job


def check_joins(server, given):
    """The results in `pages` are purged, so those of the ended children exist only beside their
    parent."""
    books, pages = Queue(server, "books"), Queue(server, "pages")

    def finish_children():
        pages.act("retry", all=True)
        found = sorted(
            (
                job["messageId"],
                job.get("checkpoint"),
                job["properties"].get("tenant"),
                job["properties"].get("waybill-parent"),
            )
            for job in pages.finish_all(2)
        )
        same(
            "the unfinished children",
            found,
            [
                ("total/counts/3", "line 40", "acme", "books/total"),
                ("total/counts/4", None, "acme", "books/total"),
            ],
        )

    job = resume(books, given, "total", ("counts", 3, 5), finish_children)
    same(
        "the parent's attempt and checkpoint",
        (job["deliveryAttempt"], job.get("checkpoint")),
        (1, "prepared"),
    )
    same("its first join", ends(books.report(job, "joins/cover")), [("succeeded", "a cover")])
    same(
        "its second join",
        ends(books.report(job, "joins/counts")),
        [
            ("succeeded", "17 Wörter – 词"),
            ("failed", "torn page"),
            ("succeeded", "4 words"),
            ("succeeded", "page 3 done"),
            ("succeeded", "page 4 done"),
        ],
    )


def check_other_parents(server, given):
    woken, broken, partial, trees, leaves, early, late = (
        Queue(server, name)
        for name in ("woken", "broken", "partial", "trees", "leaves", "early", "late")
    )
    same(
        "a parent that was woken",
        ends(woken.report(woken.take("ready"), "joins/parts")),
        [("succeeded", "one done"), ("succeeded", "two done")],
    )
    same("a failed parent", broken.status("fallen", "state", "error"), ("failed", "after its join"))
    broken.act("redrive", id="fallen")
    same(
        "its join after a redrive",
        ends(broken.report(broken.take("fallen"), "joins/parts")),
        [("succeeded", "one done")],
    )
    partial.act("retry", all=True)
    job = partial.take("halfway")
    same(
        "a join that lacks half of its children", partial.report(job, "joins/parts")["state"], "new"
    )
    partial.report(
        job, "joins/parts", count=4, first=0, children=[{"body": f"part {n}"} for n in range(4)]
    )
    same(
        "its children",
        sorted(child["body"] for child in partial.finish_all(4)),
        [f"part {n}" for n in range(4)],
    )
    trees.call("POST", f"{trees.jobs}/jobs/root/cancel")

    def family():
        return [
            trees.state("root"),
            trees.state("root/branches/0"),
            *(leaves.state(f"root/branches/0/leaves/{n}") for n in range(2)),
        ]

    becomes("a cancel through two generations", family, ["cancelled"] * 4)
    job = resume(early, given, "first", ("parts", 1, 2), lambda: late.finish_all(1))
    same(
        "a join whose first segment retention has dropped",
        ends(early.report(job, "joins/parts")),
        [("succeeded", "long ago"), ("succeeded", "two done")],
    )


def check_schedules(server, given):
    reports, coded = Queue(server, "reports"), Queue(server, "coded")
    found = {
        one["name"]: one for one in reports.call("GET", f"{reports.path}/schedules")["schedules"]
    }
    same("the schedules", sorted(found), ["leap", "nightly"])
    for name, wanted in (("nightly", NIGHTLY), ("leap", LEAP)):
        one = reports.call("GET", f"{reports.path}/schedules/{name}")
        one["job"] = {
            key: one["job"].get(key, one["job"].get("properties", {}).get(key))
            for key in wanted["job"]
        }
        same(
            f"the schedule {name}",
            {key: one.get(key) for key in (*wanted, "owner")},
            wanted | {"owner": "api"},
        )

    def as_utc(times):
        return {
            f"{datetime.datetime.fromtimestamp(ms / 1000, datetime.UTC):%m-%d %H:%M}"
            for ms in times
        }

    becomes(
        "the next times of a zoned schedule",
        lambda: as_utc(reports.call("GET", f"{reports.path}/schedules/leap")["next"]),
        {"02-29 01:00"},
    )
    same(
        "its run by hand",
        reports.status("by-hand", "state", "tag", "result"),
        ("succeeded", "leap", "{} done"),
    )
    same("jobs of a paused schedule", reports.listed("waiting", "tag=report"), [])
    reports.call("POST", f"{reports.path}/schedules/nightly/run", messageId="tonight")
    job = reports.take("tonight")
    same(
        "a job of that schedule",
        (job["tag"], job["body"], job["properties"].get("tenant"), job.get("priority")),
        ("report", NIGHTLY["job"]["body"], "acme", 8),
    )
    same(
        "schedules in code",
        [
            (one["name"], one["cron"], one["owner"], one.get("sendsTo"))
            for one in coded.call("GET", f"{coded.path}/schedules")["schedules"]
        ],
        [("abroad", "0 0 29 2 *", "code", "sink"), ("own", "0 1 29 2 *", "code", None)],
    )
    same(
        "a schedule whose first segment retention has dropped",
        server.call("GET", "queues/early/schedules/old")["cron"],
        "5 4 29 2 *",
    )


def check_ticks(server, given):
    """A schedule for every minute, with `missed: all`.

    Its first job has ended, and each of the newest 100 times since then gets one."""
    ticking = Queue(server, "ticking")

    def name(minute):
        return time.strftime("cron/minutely/%Y-%m-%dT%H:%M:%SZ", time.gmtime(minute * 60))

    first, now = given["firstTick"] // 60_000, int(time.time() // 60)
    same("the first job of a schedule", ticking.state(name(first)), "succeeded")
    wanted = {name(minute) for minute in range(max(first + 1, now - 90), now + 1)}
    becomes(
        "planned times without a job", lambda: sorted(wanted - set(ticking.listed("waiting"))), []
    )
    waiting = ticking.listed("waiting")
    same(
        "planned times with two jobs",
        (len(waiting) - len(set(waiting)), name(first) in waiting),
        (0, False),
    )
    becomes(
        "the schedule goes on",
        lambda: (
            ticking.call("GET", f"{ticking.path}/schedules/minutely")["next"][0] / 1000
            - time.time()
            < 61
        ),
        True,
    )


def check_output(server, given):
    renders = Queue(server, "renders")
    same(
        "the output of two attempts",
        renders.output("film"),
        [[1, False, "eins\nzwei – 二\n"], [2, False, "again\n" + "frame\n" * 20_000]],
    )
    same(
        "output with a gap",
        renders.output("noisy"),
        [[1, False, "the start\n"], [1, True, "the end\n"]],
    )
    same(
        "a reader's cursor",
        "".join(text for _, _, text in renders.output("film", f"?after={given['cursor']}"))[:15],
        "zwei – 二\nagain\n",
    )
    live = Queue(server, "live")
    same("the output of a running job", live.output("stream"), [[1, False, "so far\n"]])
    for start, text in ((0, "so far\n"), (7, "and on\n")):
        live.report(given["handles"]["stream"], "output", **{"from": start, "text": text})
    live.report(given["handles"]["stream"], "ack", result="through")
    same(
        "that job with its old handle",
        (live.output("stream"), live.status("stream", "state", "result")),
        ([[1, False, "so far\nand on\n"]], ("succeeded", "through")),
    )


def check_ids(server, given):
    charges, keyed = Queue(server, "charges"), Queue(server, "keyed")
    answers = [charges.send(name, tag="charge") for name in CHARGES]
    same(
        f"ids, of which {len(given['forgotten'])} have lost their job and its result",
        [(one.get("repeat"), one.get("tag")) for one in answers],
        [(True, "charge")] * len(CHARGES),
    )
    same("a new id", charges.send("order-new").get("repeat", False), False)
    same(
        "unique keys",
        [
            keyed.send(f"again-{key}", uniqueKey=key)["messageId"]
            for key in ("begun", "taken", "unbegun")
        ],
        ["again-begun", "until-ended", "not-begun"],
    )


def check_tenants(server, _given):
    shared = Queue(server, "shared")
    queue = shared.describe()
    same("settings", {key: queue["settings"].get(key) for key in SETTINGS}, SETTINGS)
    same("held tenants", sorted(queue.get("heldTenants", [])), ["acme", "Öl AG"])
    same("jobs beside them", [job["messageId"] for job in shared.finish_all(1)], ["globex-0"])
    shared.call("POST", f"{shared.path}/resume", tenant="acme")
    same(
        "jobs of a released tenant",
        [job["messageId"] for job in shared.finish_all(3)],
        ["acme-0", "acme-1", "acme-2"],
    )
    same(
        "the job of the other",
        (shared.state("oil-0"), shared.status("oil-0")["reason"]["reason"]),
        ("waiting", "tenant_held"),
    )
    same(
        "changes from code",
        [server.attempt("PATCH", f"queues/{name}", retries=4)[0] for name in ("coded", "shared")],
        [200, 409],
    )
    same(
        "a paused queue",
        (Queue(server, "resting").describe()["paused"], Queue(server, "resting").receive()),
        (True, None),
    )
    same("a deleted queue", server.attempt("GET", "queues/gone")[0], 404)


def check_own_retries(server, _given):
    """The queue has no retries. This job has two, and its own backoff of a week and then of two."""
    own = Queue(server, "own")
    own.act("retry", all=True)
    job = own.take("stubborn")
    own.report(job, "nack", error="second error")
    state, next_at = own.status("stubborn", "state", "nextAt")
    same(
        "its second attempt, and the days until its third",
        (job["deliveryAttempt"], state, round(((next_at or 0) / 1000 - time.time()) / DAY)),
        (2, "retrying", 14),
    )
    own.act("retry", all=True)
    job = own.take("stubborn")
    own.report(job, "nack", error="third error")
    same("its last attempt", (job["deliveryAttempt"], job.get("lastAttempt")), (3, True))
    becomes(
        "its end",
        lambda: (
            own.state("stubborn"),
            [one["error"] for one in own.status("stubborn").get("history", [])][:2],
        ),
        ("failed", ["first error", "second error"]),
    )


def check_failures(server, given):
    mails = Queue(server, "mails")
    same(
        "ends",
        [mails.status(name, "state", "error", "endedAt") for name in ("bounce-1", "given-up")],
        [
            ("failed", "TimeoutError: order 1 took over 30", given["endedAt"]["bounce-1"]),
            ("failed", "not wanted", given["endedAt"]["given-up"]),
        ],
    )
    same(
        "lists",
        [mails.listed(state) for state in ("failed", "succeeded", "cancelled")],
        [["bounce-1", "bounce-2", "refused"], ["sent"], ["unwanted"]],
    )
    same(
        "searches",
        [
            mails.listed("failed", condition)
            for condition in ("tenant=acme", "tag=welcome", "error=TimeoutError")
        ],
        [["bounce-1", "refused"], ["bounce-1", "bounce-2"], ["bounce-1", "bounce-2"]],
    )

    def groups(by):
        return {
            group["name"]: group["counts"]["failed"]
            for group in mails.call("GET", f"{mails.jobs}/counts?by={by}")["groups"]
            if group["counts"].get("failed")
        }

    same(
        "failures by function and tenant",
        (groups("function"), groups("tenant")),
        ({"welcome": 2, "invoice": 1}, {"acme": 2, "globex": 1}),
    )
    same("failures by cause", sorted(groups("cause").values()), [1, 2])
    mails.act("redrive", all=True)
    same(
        "redriven jobs",
        sorted(job["messageId"] for job in mails.finish_all(3)),
        ["bounce-1", "bounce-2", "refused"],
    )


def check_plain_topic(server, given):
    events = Queue(server, "events", "audit")
    same(
        "dead letters",
        sorted(
            letter["messageId"]
            for letter in server.command("message", "dead-letters", "--group", "audit")
        ),
        sorted(given["deadLetters"]),
    )
    found = []
    while batch := events.call(
        "POST", f"{events.jobs}/receive", max=32, waitMs=10_000 if len(found) < 38 else 1_500
    )["messages"]:
        events.call(
            "POST", "leases/ack", entries=[{"receiptHandle": one["receiptHandle"]} for one in batch]
        )
        found += batch
    same(
        "unread messages",
        sorted(one["body"] for one in found),
        sorted(set(EVENTS) - set(given["read"])),
    )
    same(
        "their fields",
        {(one["tag"], one["properties"].get("region")) for one in found},
        {("paid", "eu")},
    )


def check_homes(server, given):
    """All queues of the other parts have moved from broker-a to broker-b.

    `leaving` is on its way to broker-c, and `wide` is spread."""
    if not given["isCluster"]:
        return
    homes = {
        queue["name"]: (queue.get("home"), queue.get("movingFrom"))
        for queue in server.call("GET", "queues")["queues"]
    }
    same(
        "homes",
        {name: homes.get(name) for name in (*given["moved"], "wide")},
        dict.fromkeys(given["moved"], ("broker-b", None)) | {"wide": (None, None)},
    )
    same(
        "the jobs of a spread queue",
        sorted(job["messageId"] for job in Queue(server, "wide").finish_all(30)),
        [f"wide-{n:02}" for n in range(30)],
    )
    leaving = Queue(server, "leaving")
    # After a week, the lease has ended and the job moves, so that this ack may come too late.
    is_late = (
        leaving.attempt("POST", f"leases/{given['handles']['last']}/ack")[0] != 200
        or leaving.state("last") != "succeeded"
    )
    same(
        "the ack of the job that holds up a move",
        is_late and time.time() < given["seconds"] + 6 * DAY,
        False,
    )
    same(
        "the jobs of that queue",
        sorted(job["messageId"] for job in leaving.finish_all(1 + is_late)),
        ["gone-ahead"] + ["last"] * is_late,
    )
    becomes(
        "the end of the move",
        lambda: [leaving.describe().get(key) for key in ("home", "movingFrom")],
        ["broker-c", None],
    )
    same("reports of a lost log", [broker.metric(LOG_LOST) for broker in server.brokers], [0, 0, 0])


def check_lost_log(server, _given):
    """For a cluster whose broker-b starts empty.

    The others remember its log, and the settings of its queues."""
    becomes("the report of a lost log", lambda: server.brokers[1].metric(LOG_LOST) > 0, True)
    becomes(
        "the copy of a queue's settings",
        lambda: sorted(server.attempt("GET", "queues/shared")[1].get("heldTenants", [])),
        ["acme", "Öl AG"],
    )


EVERYTHING = (
    check_homes,
    check_joins,
    check_other_parents,
    check_schedules,
    check_ticks,
    check_output,
    check_ids,
    check_tenants,
    check_own_retries,
    check_failures,
    check_plain_topic,
)
