"""One confirmed operation of every kind, and the proof that each still holds later."""

import random
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from deployment import LIMIT_S, Deployment
from house import expect, wait_for
from rawclient import RawClient, d
from steps import waybill

OK, UNAVAILABLE = 20000, 50001
HOUR_S, SOON_S = 3600, 5
COMMIT, ROLLBACK = d.TransactionResolution.COMMIT, d.TransactionResolution.ROLLBACK


def succeed(response: Any) -> Any:
    expect(response.status.code == OK, lambda: f"unexpected response: {response}")
    return response


def expect_same_leases(before: list[dict[str, Any]], after: list[dict[str, Any]]) -> None:
    """An outage only moves a lease's deadline, by no more than the time since its delivery."""
    problem = f"the leases were {before} and are {after}"
    expect(len(before) == len(after), problem)
    for old, new in zip(before, after, strict=True):
        added_ms = new["deadline"] - old["deadline"]
        expect(0 <= added_ms <= time.time() * 1000 - old["popTime"], problem)
        moved = {name: old[name] + added_ms for name in ("deadline", "invisibleTime")}
        expect(new == old | moved, problem)


class RetryingClient(RawClient):
    """Repeats rejected calls: on a slow machine, a late put looks like an outage."""

    patience_s = LIMIT_S

    def call(self, *arguments: Any) -> Any:
        deadline = time.monotonic() + self.patience_s
        while True:
            response = super().call(*arguments)
            if response.status.code != UNAVAILABLE or time.monotonic() >= deadline:
                return response
            time.sleep(0.2)


def connect(site: Deployment, endpoint: str, name: str) -> RetryingClient:
    """Creates a topic and a group of this name, and returns a client for them."""
    site.admin.create_topic(name, "MIXED")
    site.admin.create_group(name)
    client = site.stack.enter_context(RetryingClient(endpoint))
    client.open(client.consumer_settings(name, name))
    return client


def receive(client: RawClient, name: str) -> list[Any]:
    return client.receive(name, name, HOUR_S, deadline_s=LIMIT_S)[1]


def lease(client: RawClient, name: str) -> str:
    """Sends a message to an empty topic, receives it and returns its receipt handle."""
    succeed(client.send(client.message(name)))
    [message] = wait_for("a message arrives", LIMIT_S, lambda: receive(client, name))
    return message.system_properties.receipt_handle


class Confirmed:
    """Uses a topic and a group of its own. `backlog` is a number of messages of 100 kB."""

    def __init__(self, site: Deployment, endpoint: str, backlog: int = 3) -> None:
        name = self.name = f"confirmed-{next(site.names)}"
        client = self.client = connect(site, endpoint, name)
        leased, acked, extended = (lease(client, name) for _ in range(3))
        succeed(client.ack(name, name, acked))
        change = succeed(client.change(name, name, extended, 2 * HOUR_S))
        self.handles = [leased, change.receipt_handle]
        self.leases = self.list_leases(site.brokers[0].address)
        expect(len(self.leases) == 2, f"expected two leases: {self.leases}")

        self.expected = [random.randbytes(100_000) for _ in range(backlog)]
        with ThreadPoolExecutor(8) as pool:
            for response in pool.map(client.send, (client.message(name, b) for b in self.expected)):
                succeed(response)

        self.decide(self.send_half(b"committed"), COMMIT)
        self.decide(self.send_half(b"rolled back"), ROLLBACK)
        self.undecided = self.send_half(b"undecided")

        self.distant = self.send_delayed(b"distant", int(time.time()) + HOUR_S)
        self.due = int(time.time()) + SOON_S
        self.send_delayed(b"delayed", self.due)
        self.expected += [b"committed", b"undecided", b"delayed"]

    def send_half(self, body: bytes) -> Any:
        message = self.client.message(self.name, body, d.MessageType.TRANSACTION)
        return succeed(self.client.send(message)).entries[0]

    def decide(self, half: Any, decision: int) -> None:
        ids = half.message_id, half.transaction_id
        succeed(self.client.end_transaction(self.name, *ids, decision))

    def send_delayed(self, body: bytes, due: int) -> str:
        message = self.client.message(self.name, body, d.MessageType.DELAY)
        message.system_properties.delivery_timestamp.FromSeconds(due)
        return succeed(self.client.send(message)).entries[0].recall_handle

    def list_leases(self, broker: str) -> list[dict[str, Any]]:
        return waybill(broker, "lease", "list", "--group", self.name)["leases"]

    def verify(self, broker: str) -> None:
        """Finishes all work with the old handles. `broker` is the log's present address."""
        name, client, bodies = self.name, self.client, []
        expect_same_leases(self.leases, self.list_leases(broker))

        def has_received(count: int) -> bool:
            for message in receive(client, name):
                expect(message.body != b"delayed" or time.time() >= self.due, "delivered early")
                bodies.append(message.body)
                self.handles.append(message.system_properties.receipt_handle)
            return len(bodies) >= count

        wait_for("the backlog arrives", LIMIT_S, lambda: has_received(len(self.expected) - 1))
        expect(b"undecided" not in bodies, "a half message was delivered")
        self.decide(self.undecided, COMMIT)
        wait_for("the commit arrives", LIMIT_S, lambda: has_received(len(self.expected)))
        expect(sorted(bodies) == sorted(self.expected), f"received {[it[:12] for it in bodies]}")
        succeed(client.recall(name, self.distant))
        succeed(client.ack(name, name, *self.handles))
        expect(not self.list_leases(broker), "acknowledged messages still have leases")
