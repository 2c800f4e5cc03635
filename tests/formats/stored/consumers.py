"""What sample 3 adds: lite topics, limits, deduplication, remoting consumers and users."""

import json
import time

from stored import plain
from stored.expect import DAY, same
from stored.remoting import POP, Connection, bodies

LIST_CONSUMERS, LOCK = 38, 41
LITE_PARENT, LITE_TOPIC, LITE_CLIENT, LITE_GROUP, LIST_USERS = 200075, 200076, 200077, 200078, 3005
NO_PERMISSION, OFFSET_MOVED = 16, 21
GROUP_SETTINGS = {
    "limited": {
        "waybill.slots": "5",
        "waybill.max.leases": "3",
        "waybill.max.rate": "1000",
        "priority.factor": "90",
        "waybill.topics": "orders;later",
    },
    "automatic": {"waybill.slots": "auto"},
    "sharing": {
        "waybill.fairness.key": "tenant",
        "waybill.fairness.weights": "acme:3;globex:2",
        "waybill.fairness.max.leases": "4",
    },
    "followers": {
        "lite.bind.topic": "progress",
        "lite.sub.model": "Exclusive",
        "lite.sub.client.quota": "50",
    },
    "watchers": {"lite.bind.topic": "progress", "lite.sub.wildcard": "*"},
}
# For each topic with a window: what makes a message the repeat of number n.
WINDOWS = {
    "once-by-id": lambda n: {"UNIQ_KEY": f"{0xD000 + n:032X}"},
    "once-by-key": lambda n: {"KEYS": f"invoice-{n} part-1"},
    "once-by-property": lambda n: {"invoice": f"№ {n}"},
}


def lock(client, queue):
    return {
        "consumerGroup": "tellers",
        "clientId": client,
        "mqSet": [{"topic": "tickets", "brokerName": "broker-a", "queueId": queue}],
    }


def check_members(server, _given):
    """Comes first: a broker waits only seconds for the members of its predecessor.

    A slower machine skips these three."""
    r = server.remoting
    members, reset = (
        r.attempt(LIST_CONSUMERS, consumerGroup="tellers")[2],
        r.pull("tickets", "tellers", 10, filtered=True),
    )
    filtered = bodies(r.pull("tickets", "tellers", 4, filtered=True)[2])
    if time.monotonic() < server.began + 5:
        same("members of tellers", json.loads(members or "{}").get("consumerIdList"), ["teller-1"])
        same("the reset that no pull has followed", reset[:2], (OFFSET_MOVED, 4))
        same("the filter of a member", filtered, ["ticket 4", "ticket 6", "ticket 8"])
    granted = [
        len(json.loads(r.ask(LOCK, lock("teller-2", queue))[1])["lockOKMQSet"]) for queue in (0, 1)
    ]
    same("locks granted to another client", granted, [0, 1])


def check_lite(server, given):
    r = server.remoting
    same(
        "lite topics, and their expiry",
        [
            json.loads(r.ask(LITE_PARENT, topic="progress")[1])[name]
            for name in ("liteTopicCount", "ttl")
        ],
        [42, 43200],
    )
    one = json.loads(r.ask(LITE_TOPIC, parentTopic="progress", liteTopic="job-1")[1])
    same(
        "end and subscribers of job-1",
        (one["topicOffset"]["maxOffset"], one["subscriber"]),
        (10, [{"clientId": "follower-2", "group": "followers"}]),
    )

    def position(name):
        return json.loads(r.ask(LITE_GROUP, group="followers", liteTopic=name)[1])[
            "liteTopicOffsetWrapper"
        ]["consumerOffset"]

    same("positions of followers", [position("job-1"), position("job-2")], [3, 0])
    r.ack(given["heldSteps"])
    same("the position after acks with the old handles", position("job-1"), 5)

    def subscribed(client):
        return json.loads(
            r.ask(LITE_CLIENT, parentTopic="progress", group="followers", clientId=client)[1]
        )["liteTopicSet"]

    same(
        "subscriptions, of which follower-1 has lost job-1",
        [subscribed("follower-1"), subscribed("follower-2")],
        [["job-2"], ["job-1"]],
    )
    stored = bodies(r.pull("progress", "reader")[2])
    same(
        "steps of both jobs",
        stored[:20],
        [f"job-{job} step {n}" for job in (1, 2) for n in range(10)],
    )
    r.send("progress", "job-1 step 10", __LITE_TOPIC="job-1")
    same(
        "next offset of job-1",
        json.loads(r.ask(LITE_TOPIC, parentTopic="progress", liteTopic="job-1")[1])["topicOffset"][
            "maxOffset"
        ],
        11,
    )
    names = ["job-1", "job-2", *(f"idle-{n}" for n in range(40))]
    offsets = [
        json.loads(r.ask(LITE_GROUP, group="watchers", liteTopic=name)[1])["liteTopicOffsetWrapper"]
        for name in names
    ]
    same(
        "messages for the wildcard group",
        sum(one["brokerOffset"] - one["consumerOffset"] for one in offsets),
        61,
    )


def check_moved(server, given):
    """Their segments are gone."""
    r = server.remoting
    same(
        "moved message by key and by id",
        (server.query("kept", "--key", "kept-30"), server.query("kept", "--id", f"{0xA01E:032X}")),
        (["kept 30"],) * 2,
    )
    same(
        "unfinished messages of kept",
        bodies(r.drain("kept", "laggard")),
        [f"kept {n}" for n in range(10, 50)],
    )
    same(
        "moved leases",
        [
            lease["offset"]
            for lease in server.command("lease", "list", "--group", "holder")["leases"]
        ],
        [0, 1, 2],
    )
    r.ack(given["heldMoved"][:2])
    server.command("lease", "release", "--group", "holder")
    same("the moved message that was released", bodies(r.drain("leased", "holder")), ["leased 2"])
    same(
        "moved message that fell due",
        bodies(r.drain("parked", "reader")),
        ["arrived"] + ["distant"] * (time.time() > given["dueSeconds"]),
    )
    same("moved delayed message", server.query("parked", "--key", "distant"), ["distant"])
    same(
        "moved half message",
        any(found(server, topic, 0xA200) for topic in ("parked", "TRANS_CHECK_MAX_TIME_TOPIC")),
        True,
    )


def found(server, topic, number):
    try:
        return bool(server.described(topic, number))
    except AssertionError:
        return False


def check_choice(server, given):
    """Settings, priorities, and the lanes of fairness keys and message groups."""
    r = server.remoting
    for group, wanted in GROUP_SETTINGS.items():
        attributes = server.command("group", "describe", group)["attributes"]
        same(f"settings of {group}", {name: attributes.get(name) for name in wanted}, wanted)
    same(
        "the paused group",
        r.attempt(
            POP,
            consumerGroup="resting",
            topic="orders",
            queueId=-1,
            maxMsgNums=1,
            invisibleTime=60000,
            pollTime=0,
            bornTime=0,
            initMode=0,
        )[0],
        NO_PERMISSION,
    )
    same(
        "leases within the limit",
        sum(len(r.pop("orders", "limited")) for _ in range(5) if not time.sleep(0.05)),
        3,
    )
    urgent = [one for _ in range(12) for one in r.ack(r.pop("urgent", "reader", 1))]
    same(
        "priorities",
        bodies(urgent),
        [f"level {level} number {n}" for level in (3, 2, 1, 0) for n in range(3)],
    )

    r.ack(given["heldRenders"])
    first = r.pop("renders", "sharing")
    tenants = [one["properties"]["tenant"] for one in first]
    same(
        "leases of each fairness key",
        {name: tenants.count(name) for name in tenants},
        {"acme": 4, "globex": 4, "initech": 4},
    )
    renders = bodies(given["heldRenders"] + r.ack(first) + r.drain("renders", "sharing"))
    for tenant, count in (("acme", 200), ("globex", 20), ("initech", 20)):
        same(
            f"jobs of {tenant}",
            sorted(body for body in renders if body.startswith(tenant)),
            [f"{tenant} {n:03}" for n in range(count)],
        )
    same(
        "backlog of one message group",
        bodies(r.ack(given["heldBusy"]) + r.drain("accounts", "sequential")),
        [f"busy {n}" for n in range(200)],
    )


def check_notes(server, given):
    """Cancellations, errors, late acks, dismissed dead letters and purges."""
    r = server.remoting
    same("the last error", "disk on fire – ошибка" in server.described("tasks", 0xB000), True)
    same(
        "the cancelled jobs",
        [
            "Cancelled" in server.described("tasks", number)
            for number in (0xB001, 0xB002, 0xB003, 0xB004)
        ],
        [False, True, False, True],
    )
    r.ack([given["lateTask"], given["failingTask"]])
    same("tasks after a late ack", bodies(r.drain("tasks", "doers")), ["task 3", "task 5"])
    same("lag after it", server.lag("doers"), 0)
    same(
        "dead letters that are not dismissed", letters(server), [f"{0xB101:032X}", f"{0xB102:032X}"]
    )
    r.ack([given["lateLetter"]])
    same("dead letters after a late ack", letters(server), [f"{0xB101:032X}"])
    same(
        "error in a dead letter",
        [
            one["properties"].get("WAYBILL_LAST_ERROR") for one in r.pull("%DLQ%harsh", "reader")[2]
        ].count("gave up"),
        1,
    )
    same("messages after a purge", bodies(r.drain("purged", "reader")), ["after the purge"])


def letters(server):
    return sorted(
        letter["messageId"]
        for letter in server.command("message", "dead-letters", "--group", "harsh")
    )


def check_users(server, _given):
    same(
        "users",
        sorted(user["username"] for user in json.loads(server.remoting.ask(LIST_USERS)[1])),
        ["admin", "deputy", "former", "shop", "shop/second"],
    )
    tries = [
        ("shop", "first-key", "team%orders"),
        ("shop", "second-key", "team%orders"),
        ("deputy", "deputy-key", "team%orders"),
        ("shop", "first-key", "purged"),
        ("shop", "old-key", "team%orders"),
        ("former", "former-key", "team%orders"),
        ("gone", "gone-key", "team%orders"),
    ]
    codes = [Connection(server.broker, user).offer(topic, "who am I")[0] for *user, topic in tries]
    same("sends of these users", codes, [0] * 3 + [NO_PERMISSION] * 4)


def check_windows(server, given):
    """What lasts only for a time: windows of deduplication for 30 days, and the number of checks of
    a transaction for one."""
    r, age = server.remoting, time.time() - given["writtenSeconds"]
    for topic, key in WINDOWS.items():
        same(
            f"messages in {topic}",
            bodies(r.pull(topic, "reader")[2]),
            [f"first {n}" for n in range(20)],
        )
        offsets = [int(r.send(topic, "again", **key(n))["queueOffset"]) for n in (0, 19, 20)]
        if age < 29 * DAY:
            same(f"offsets of two repeats and a new message in {topic}", offsets, [0, 19, 20])
        elif age > 31 * DAY:
            same(f"offsets after the window of {topic}", offsets, [20, 21, 22])
            digests = [one["properties"].get("__DEDUP_KEY") for one in r.pull(topic, "reader")[2]]
            same(
                f"digests of the same keys in {topic}",
                digests[20:22],
                [digests[0] or "a digest", digests[19]],
            )
    checked = r.pull("checked", "reader")[2]
    same("the transaction that was committed after a check", bodies(checked), ["checked"])
    if age < DAY - 3600:
        same(
            "its checks",
            [one["properties"].get("TRANSACTION_CHECK_TIMES") for one in checked],
            ["1"],
        )


def check_repaired(server, _given):
    rest = server.remoting.pull("mended", "reader")[2]
    same(
        "messages after the repair",
        [(one["offset"], one["body"][:9]) for one in rest],
        [(n, f"mended {n:02}") for n in range(20) if n != 7],
    )
    same("next offset after the repair", server.remoting.send("mended", "new")["queueOffset"], "20")


EVERYTHING = (
    check_members,
    check_lite,
    check_moved,
    check_choice,
    check_notes,
    check_windows,
    *plain.EVERYTHING,
    check_users,
)
