"""Samples 1 and 2: topics, groups, messages, and the progress of consumers."""

import json
import time

from stored.expect import WEEK_MS, same

ORDERS = {f"order {i} – grüße 你好" for i in range(300)}
TOPICS = {
    "blobs",
    "faulty",
    "jobs",
    "ledger",
    "orders",
    "payments",
    "poison",
    "reminders",
    "team%orders",
}
QUERY_CONSUMER_OFFSET, GET_BROKER_CONFIG, GET_KV_CONFIG, QUERY_ASSIGNMENT = 14, 26, 101, 400


def check_first_format(server, _given):
    """All of store-1."""
    same("lag of billing", server.lag("billing"), 180)
    same("lag of posting", server.lag("posting"), 36)
    same(
        "dead letters of strict",
        server.command("group", "describe", "strict")["deadLetters"] >= 2,
        True,
    )
    same(
        "settings of slow",
        server.command("group", "describe", "slow")["overrides"],
        {"renew": False, "batchMaxNum": 100},
    )
    topics = {topic["name"] for topic in server.command("topic", "list")}
    same(
        "topics",
        topics,
        {"%DLQ%strict", "ledger", "orders", "payments", "reminders", "team%orders"},
    )
    orders = {message["body"]: message for message in server.take("orders", "reader", 300)}
    same("messages of orders", set(orders), ORDERS)
    one = orders["order 7 – grüße 你好"]
    same(
        "properties of a message",
        (one["tag"], one["keys"], one["properties"]),
        ("paid", ["k7"], {"region": "eu", "amount": "7"}),
    )
    same("messages of ledger", len(server.take("ledger", "reader", 40)), 40)
    same(
        "committed transactions",
        [message["body"] for message in server.take("payments", "reader", 1)],
        ["whole"],
    )
    same("messages of a namespace", len(server.take("team%orders", "reader", 5)), 5)
    same(
        "stored messages",
        [server.stored(topic) for topic in ("orders", "ledger", "payments", "team%orders")],
        [300, 40, 1, 5],
    )
    delayed = server.command("topic", "describe", "reminders").get("delayed", 0)
    same("delayed messages, and those that fell due", delayed + server.stored("reminders"), 30)
    if time.gmtime().tm_year < 2029:
        same("delayed messages", delayed, 30)


def check_messages(server, _given):
    """The first half: topics, groups and plain messages."""
    same(
        "missing topics",
        TOPICS - {topic["name"] for topic in server.command("topic", "list")},
        set(),
    )
    same(
        "deleted topic",
        "scratch" in {topic["name"] for topic in server.command("topic", "list")},
        False,
    )
    same(
        "settings of slow",
        server.command("group", "describe", "slow")["overrides"],
        {"renew": False, "batchMaxNum": 100},
    )
    same("stored orders", server.stored("orders"), 300)
    orders = {message["body"]: message for message in server.take("orders", "reader", 300)}
    same("missing orders", ORDERS - set(orders), set())
    one = orders.get("order 7 – grüße 你好", {})
    same(
        "properties of a message",
        (one.get("tag"), one.get("keys"), one.get("properties")),
        ("paid", ["k7"], {"region": "eu", "amount": "7"}),
    )
    same(
        "query by key",
        [
            message["body"]
            for message in server.command(
                "message", "query", "--topic", "orders", "--key", "k7", "--since", "0"
            )
        ],
        [one.get("body")],
    )
    same(
        "large bodies",
        sorted(message["body"] for message in server.take("blobs", "reader", 5))
        == [f"blob {i} " * 60_000 for i in range(5)],
        True,
    )
    same("messages of a namespace", len(server.take("team%orders", "reader", 5)), 5)


def check_progress(server, given):
    """The second half: what consumers and tools left.

    `given` has what the clients were told then."""
    # Leases come first. Expired ones stay listed until somebody receives their messages.
    leases = server.command("lease", "list", "--group", "billing")["leases"]
    # A new owner of a log in an object store prolongs them.
    same(
        "leases of billing",
        [(lease["invisibleTime"] >= WEEK_MS, lease["attempts"]) for lease in leases],
        [(True, 1)] * 30,
    )
    same(
        "their holders",
        all(lease["holder"].startswith("waybill-receive@") for lease in leases),
        True,
    )
    same(
        "leases whose holders have died",
        len(server.command("lease", "list", "--group", "workers")["leases"]),
        4,
    )
    same("lag of billing", server.lag("billing"), 180)
    server.command(
        "message", "ack", "--topic", "orders", "--group", "billing", *given["held"].values()
    )
    same("lag of billing after acks with the old handles", server.lag("billing"), 150)
    rest = {message["body"] for message in server.take("orders", "billing", 150)}
    same(
        "wrong or missing orders for billing",
        rest ^ (ORDERS - set(given["acknowledged"]) - set(given["held"])),
        set(),
    )

    offsets = [
        server.remoting.ask(
            QUERY_CONSUMER_OFFSET, consumerGroup="archive", topic="orders", queueId=str(queue)
        )[0]["offset"]
        for queue in range(4)
    ]
    same("offsets of archive", offsets, ["17", "0", "75", "40"])
    same(
        "value of updateBrokerConfig",
        b"popInflightMessageThreshold=7777" in server.remoting.ask(GET_BROKER_CONFIG)[1],
        True,
    )
    same(
        "value of updateKvConfig",
        server.remoting.ask(GET_KV_CONFIG, namespace="team", key="owner")[0]["value"],
        "billing",
    )
    question = {
        "topic": "orders",
        "consumerGroup": "slow",
        "clientId": "sample",
        "strategyName": "AVG",
        "messageModel": "CLUSTERING",
    }
    assigned = json.loads(server.remoting.ask(QUERY_ASSIGNMENT, json.dumps(question).encode())[1])[
        "messageQueueAssignments"
    ]
    same("value of setConsumeMode", {one["mode"] for one in assigned}, {"POP"})
    same(
        "dead letters and redriven ones",
        (server.command("group", "describe", "strict")["deadLetters"], server.lag("strict")),
        (2, 1),
    )

    entries = given["posted"] + [
        message["body"] for message in server.take("ledger", "posting", 36)
    ]
    for account in range(4):
        numbers = [int(entry.split()[1]) for entry in entries]
        same(
            f"order of account {account}",
            [n for n in numbers if n % 4 == account],
            list(range(account, 40, 4)),
        )

    same(
        "committed transactions",
        (server.stored("payments"), [m["body"] for m in server.take("payments", "reader", 1)]),
        (1, ["whole"]),
    )
    same("the open transaction", open_or_given_up(server, given), True)

    if time.time() < given["dueSeconds"] - 600:
        same(
            "delayed messages, and early ones",
            (
                server.command("topic", "describe", "reminders")["delayed"],
                server.stored("reminders"),
            ),
            (30, 0),
        )
        server.command("message", "recall", "--topic", "reminders", given["recallHandle"])
        same(
            "delayed messages after a recall with an old handle",
            server.command("topic", "describe", "reminders")["delayed"],
            29,
        )
    elif time.time() > given["dueSeconds"]:
        same("delayed messages that fell due", len(server.take("reminders", "reader", 30)), 30)


def open_or_given_up(server, given):
    """After 30 days the broker rolls it back, and keeps its message in a topic of its own."""
    for topic in ("payments", "TRANS_CHECK_MAX_TIME_TOPIC"):
        try:
            described = server.command(
                "message", "describe", "--topic", topic, "--id", given["openTransaction"]
            )
        except AssertionError:
            continue
        if topic != "payments" or "Half" in json.dumps(described):
            return True
    return False


EVERYTHING = (check_progress, check_messages)
