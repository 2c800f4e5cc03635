"""A published client that sends, receives and acknowledges, and the audit of what it saw."""

import collections
import contextlib
import itertools
import random
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

from deployment import LIMIT_S, Deployment
from house import BRISK, clients, expect, wait_for
from rawclient import RawClient
from steps import bodies, encode

NAME, AUDIT = "work", "audit"
SENDERS, PAUSE_S, LEASE_S = 2, 0.15, 15
# Clients retry after these. None is the client's own timeout.
RETRIABLE = {None, 40800, 42900, 50001, 50400}
INVALID_RECEIPT_HANDLE = 40013


class Workload:
    """Runs from its creation until `finish`. Each message's body is its number."""

    def __init__(self, site: Deployment, kind: str = "python") -> None:
        self.site = site
        site.admin.create_topic(NAME, queues=1)
        site.admin.create_group(NAME, retry_max_times=10_000)
        site.admin.create_group(AUDIT)
        # Times are measured with the sidecar's default timeouts.
        self.endpoint = site.sidecar("sidecar", **(BRISK if site.timed else {})).endpoint
        self.client = site.client(kind, self.endpoint)
        # Java's client ignores the sidecar's number of attempts, and a retry may store a duplicate.
        self.client.call("producer", name="p", topics=[NAME], attempts=1)
        self.client.call("consumer", name="c", group=NAME, topic=NAME, filter="*", await_s=5)
        self.numbers = itertools.count()
        self.confirmed: set[int] = set()
        # By number: the attempts that were delivered, and the one whose ack was confirmed.
        self.attempts: dict[int, list[int]] = {}
        self.acked: dict[int, int] = {}
        self.arrivals: list[float] = []
        self.errors: list[tuple[str, clients.OperationError]] = []
        self.sent, self.received = threading.Event(), threading.Event()
        site.stack.callback(self.sent.set)
        site.stack.callback(self.received.set)
        pool = ThreadPoolExecutor(SENDERS + 1)
        self.senders = [pool.submit(self.repeat, self.send, self.sent) for _ in range(SENDERS)]
        self.receiver = pool.submit(self.repeat, self.receive, self.received)
        self.wait_for_progress()

    def repeat(self, step: Callable[[], None], stop: threading.Event) -> None:
        while not stop.wait(random.uniform(0, PAUSE_S)):
            with self.recording_errors(step.__name__):
                step()

    @contextlib.contextmanager
    def recording_errors(self, operation: str) -> Iterator[None]:
        try:
            yield
        except clients.OperationError as error:
            self.errors.append((operation, error))

    def send(self) -> None:
        number = next(self.numbers)
        self.client.call("send", LIMIT_S, name="p", topic=NAME, body=encode(str(number)))
        self.confirmed.add(number)

    def receive(self) -> None:
        found = self.client.call("receive", LIMIT_S, name="c", max=16, invisible_s=LEASE_S)
        acks = []
        for message, body in zip(found["messages"], bodies(found["messages"]), strict=True):
            self.arrivals.append(time.monotonic())
            self.attempts.setdefault(int(body), []).append(message["attempt"])
            pending = self.client.start("ack", name="c", ref=message["ref"])
            acks.append((int(body), message["attempt"], pending))
        for number, attempt, pending in acks:
            with self.recording_errors("ack"):
                pending(LIMIT_S)
                self.acked.setdefault(number, attempt)

    def wait_for_progress(self, count: int = 3) -> None:
        """Waits until `count` messages that are sent from now on have been acknowledged."""
        first = next(self.numbers)
        wait_for(
            lambda: f"new messages get through; last errors: {self.errors[-3:]}",
            LIMIT_S,
            lambda: sum(number > first for number in list(self.acked)) >= count,
            every=0.1,
        )

    def measure_pause(self, disturb: Callable[[], object]) -> float:
        """Returns the longest time without a delivery, from now until messages flow again."""
        began = time.monotonic()
        disturb()
        self.wait_for_progress()
        times = [began, *(at for at in self.arrivals if at > began)]
        return max(later - earlier for earlier, later in itertools.pairwise(times))

    def read_topic(self) -> collections.Counter[int]:
        """Returns how often each message is stored, as a group that has read nothing sees it."""
        client = self.site.stack.enter_context(RawClient(self.endpoint))
        client.open(client.consumer_settings(AUDIT, NAME))
        stored: dict[int, int] = {}

        def is_complete() -> bool:
            for message in client.receive(AUDIT, NAME, LIMIT_S / 2, deadline_s=LIMIT_S)[1]:
                stored[message.system_properties.queue_offset] = int(message.body)
            return max(self.confirmed) in stored.values() and len(stored) == max(stored) + 1

        wait_for("the whole topic is read", LIMIT_S, is_complete, every=0.01)
        return collections.Counter(stored.values())

    def stop(self) -> None:
        """Stops the load without an audit."""
        self.sent.set()
        self.received.set()
        for sender in self.senders:
            sender.result()

    def finish(self) -> str:
        """Stops the load, audits it and returns a summary."""
        self.sent.set()
        for sender in self.senders:
            sender.result()
        # This message marks the end of the queue.
        last = next(self.numbers)
        self.site.admin.brokers = [wait_for("the log has a host", LIMIT_S, self.site.log_address)]
        self.site.admin.send(NAME, str(last), str(last).encode())
        self.confirmed.add(last)
        stored = self.read_topic()
        wait_for(
            lambda: f"delivery of {sorted(self.confirmed - set(self.attempts))[:10]}",
            LIMIT_S,
            lambda: self.confirmed <= set(self.attempts),
        )
        self.received.set()
        attempts, acked = dict(self.attempts), dict(self.acked)
        faults = {
            "lost": sorted((self.confirmed | set(attempts)) - set(stored)),
            "stored twice": [number for number in stored if stored[number] > 1],
            "leased twice": [it for it in attempts.items() if len(set(it[1])) < len(it[1])],
            "delivered after an ack": [it for it in attempts.items() if is_late(*it, acked)],
            "final errors": [it for it in self.errors if not is_expected(*it)],
        }
        expect(not any(faults.values()), str({name: it[:5] for name, it in faults.items() if it}))
        codes = collections.Counter(error.code for _, error in self.errors)
        return f"{len(self.confirmed)} confirmed messages once each, errors {dict(codes)}"


def is_late(number: int, attempts: list[int], acked: dict[int, int]) -> bool:
    return number in acked and max(attempts) > acked[number]


def is_expected(operation: str, error: clients.OperationError) -> bool:
    """An ack may find that its lease has expired, or that its own first try took effect."""
    return error.code in RETRIABLE or (operation, error.code) == ("ack", INVALID_RECEIPT_HANDLE)
