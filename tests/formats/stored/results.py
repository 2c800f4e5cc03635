"""What sample 4 adds: results, checkpoints, cancellations, expiry, unique keys and rates."""

import base64

from stored import consumers
from stored.expect import DAY, HOUR, either, same, settles
from stored.remoting import bodies
from stored.server import quote

YEAR = 365 * DAY
LONGEST_CHECKPOINT = "кадр 4711 " + "." * (8192 - 14)
BINARY_RESULT = base64.b64encode(bytes(range(256))).decode()
COLLIDING = ("AaAa", "AaBB", "BBBB")
GROUP_SETTINGS = {
    "encoders": {"waybill.results": "true", "waybill.delivery.token": "true"},
    "hasty": {"waybill.expire.after": str(YEAR * 1000)},
    "careless": {"waybill.expire.action": "drop"},
    "trickle": {"waybill.max.rate": "1/h"},
    "metered": {"waybill.fairness.max.rate": "1/h"},
}


class Api:
    """The calls over HTTP. The name of a job is its body and its key."""

    def __init__(self, server):
        self.server = server

    def attempt(self, *path, **fields):
        return self.server.attempt("POST", "/".join(map(quote, path)), **fields)

    def __call__(self, *path, **fields):
        is_question = len(path) == 6
        return self.server.call(
            "GET" if is_question else "POST", "/".join(map(quote, path)), **fields
        )

    def send(self, topic, name, **fields):
        return self("topics", topic, "messages", body=name, keys=[name], **fields)

    def status(self, topic, group, name, *fields):
        status = self("topics", topic, "groups", group, "keys", name)
        return tuple(status.get(field) for field in fields) if fields else status["state"]

    def receive(self, topic, group):
        """Leases all that the group can get now, by name."""
        found = {}
        while batch := self(
            "topics", topic, "groups", group, "receive", max=32, waitMs=1000, invisibleMs=600_000
        )["messages"]:
            found |= {one["body"]: one for one in batch}
        return found


def check_ends(server, given):
    """Results, errors and cancellations."""
    api = Api(server)
    same(
        "a result",
        api.status("videos", "encoders", "done", "state", "result", "attempts"),
        ("succeeded", "fertig – 完成", 1),
    )
    same(
        "a binary result, by id",
        api("topics", "videos", "groups", "encoders", "jobs", given["ids"]["binary"]).get(
            "resultBase64"
        ),
        BINARY_RESULT,
    )
    same(
        "a failure for good",
        api.status("videos", "encoders", "broken", "state", "error", "result", "checkpoint"),
        ("failed", "bad codec", "half a film", "frame 7"),
    )
    same(
        "cancelled jobs",
        [api.status("videos", "encoders", name) for name in ("stopped", "unwanted")],
        ["cancelled"] * 2,
    )
    results = server.command("message", "peek", "--topic", "%RESULT%encoders", "--max", "32")
    ends = {
        "done": "succeeded",
        "binary": "succeeded",
        "broken": "failed",
        "redriven": "failed",
        "cleared": "failed",
        "stopped": "cancelled",
        "unwanted": "cancelled",
    }
    same(
        "the topic of results",
        sorted((one["properties"]["WAYBILL_JOB_ID"], one["tag"]) for one in results),
        sorted((given["ids"][name], end) for name, end in ends.items()),
    )


def check_checkpoints(server, given):
    api, handles = Api(server), given["handles"]
    same(
        "the checkpoint of a running job",
        api.status("videos", "encoders", "running", "checkpoint"),
        (LONGEST_CHECKPOINT,),
    )
    same(
        "the error of a job that is retried",
        api.status("videos", "encoders", "retried", "error", "attempts"),
        ("HTTP 429", 1),
    )
    settles(
        "states that last a week",
        lambda: [api.status("videos", "encoders", name) for name in ("snoozed", "retried")],
        either(given["jobsSeconds"] + 168 * HOUR, ["retrying"] * 2, ["waiting"] * 2)
        + [["retrying"] * 2],
    )
    api("leases", handles["running"], "ack", result="at last")
    same(
        "a result with the old handle",
        api.status("videos", "encoders", "running", "state", "result"),
        ("succeeded", "at last"),
    )
    # The first outcome of that delivery was the snooze, so this must change nothing.
    api.attempt("leases", handles["snoozed"], "ack")
    server.command("message", "retry", "--topic", "videos", "--group", "encoders", "--all")
    server.command("message", "redrive", "--group", "encoders", "--all")
    next_time = api.receive("videos", "encoders")
    same(
        "checkpoints and attempts of the next deliveries",
        {name: (one.get("checkpoint"), one["deliveryAttempt"]) for name, one in next_time.items()},
        {
            "snoozed": ("frame 1", 1),
            "retried": ("frame 2", 2),
            "redriven": ("frame 3", 1),
            "cleared": (None, 1),
            "broken": ("frame 7", 1),
            "fresh": (None, 1),
        },
    )
    server.command("group", "reset", "--group", "encoders", "--topic", "videos", "--to", "earliest")
    same(
        "jobs after a reset",
        {"done", "stopped", "unwanted"} & set(api.receive("videos", "encoders")),
        {"done"},
    )


def check_carried(server, given):
    """Facts whose first rows were in the segments that retention has dropped."""
    api = Api(server)
    same(
        "facts of a moved job",
        api.status("marathon", "runners", "tired", "checkpoint", "error"),
        ("kilometre 30", "cramp"),
    )
    settles(
        "moved delayed jobs",
        lambda: [api.status("marathon", "runners", name) for name in ("called-off", "next-decade")],
        either(given["dueSeconds"], ["cancelled", "scheduled"], ["cancelled", "waiting"]),
    )


def check_delayed(server, given):
    """One group has cancelled two delayed jobs, and another still wants them."""
    api = Api(server)
    for name, due in (("soon", given["soonSeconds"]), ("distant", given["dueSeconds"])):
        settles(
            f"the delayed job {name}",
            lambda name=name: [
                api.status("planned", group, name) for group in ("planners", "auditors")
            ],
            either(due, ["cancelled", "scheduled"], ["cancelled", "waiting"]),
        )
    same("deliveries of cancelled delayed jobs", list(api.receive("planned", "planners")), [])


def check_expiry(server, given):
    api = Api(server)
    for group in ("hasty", "careless"):
        same(
            f"the job that had expired for {group}",
            api.status("previews", group, "stale"),
            "expired",
        )
        got = api.receive("previews", group)
        assert ("soon" in got) in either(given["soonSeconds"], True, False), group
        assert ("lasting" in got) in either(
            given["jobsSeconds"] + YEAR, True, group == "careless"
        ), group
        letters = server.command("message", "dead-letters", "--group", group)
        same(f"dead letters of {group}", len(letters), 3 - len(got) if group == "hasty" else 0)


def check_unique(server, given):
    api = Api(server)
    answers = {name: api.send("reports", name) for name in ("freed", "held", "waiting", "delayed")}
    same(
        "keys that are taken",
        {name: one["messageId"] for name, one in answers.items() if one.get("repeat")},
        given["uniqueIds"],
    )
    api("leases", given["handles"]["held"], "ack")
    same("a key after the end of its job", bool(api.send("reports", "held").get("repeat")), False)


def check_rates(server, given):
    """Each group has had one job of acme, and may have one an hour: in all, or for each tenant."""
    for group, wanted in GROUP_SETTINGS.items():
        attributes = server.command("group", "describe", group)["attributes"]
        same(f"settings of {group}", {name: attributes.get(name) for name in wanted}, wanted)
    got = [sorted(Api(server).receive("calls", group)) for group in ("trickle", "metered")]
    assert got[0] in either(given["ratesSeconds"] + HOUR, [], ["acme-1"]), "a slow rate"
    assert got[1] in either(given["ratesSeconds"] + HOUR, ["globex-0"], ["acme-1", "globex-0"]), (
        "a rate for each key"
    )


def check_order(server, given):
    """A default priority, a delay with a priority, and message groups with one hash."""
    api, r = Api(server), server.remoting
    settles(
        "a delayed job with a priority",
        lambda: api.status("ranked", "rankers", "delayed-3"),
        either(given["soonSeconds"], "scheduled", "waiting"),
    )
    api.send("ranked", "new")
    got, usual = (
        [one["body"] for _ in range(6) for one in r.ack(r.pop("ranked", "rankers", 1))],
        ["default", "new", "level-1", "level-0"],
    )
    assert got in either(
        given["soonSeconds"], ["level-3", *usual], ["level-3", "delayed-3", *usual]
    )
    got = bodies(r.ack(given["heldColliding"]) + r.drain("colliding", "orderly"))
    for name in COLLIDING:
        same(
            f"message group {name}",
            [body for body in got if body.startswith(name)],
            [f"{name} {n}" for n in range(70)],
        )


def check_merged(server, _given):
    """Jobs that a draining broker has transferred to this one."""
    api = Api(server)
    same("the unique key of a transferred job", api.send("moving", "begun").get("repeat"), True)
    same(
        "a transferred result",
        api.status("moving", "movers", "ended", "state", "result"),
        ("succeeded", "elsewhere"),
    )
    same(
        "transferred jobs",
        {name: one.get("checkpoint") for name, one in api.receive("moving", "movers").items()},
        {"begun": "half way", "untouched": None},
    )


JOBS = (
    check_ends,
    check_checkpoints,
    check_carried,
    check_delayed,
    check_expiry,
    check_unique,
    check_rates,
    check_order,
)
EVERYTHING = (*consumers.EVERYTHING, *JOBS)
