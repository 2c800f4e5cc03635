"""A job on three brokers wakes one of the sidecars whose workers wait."""

import contextlib
import http.client
import json
import select
import signal
import statistics
import struct
import time
import uuid
from collections.abc import Iterable
from typing import Any

import pytest
from caller import Caller, Cluster, Queue
from harness import LIMIT_S
from harness.waiting import until
from test_homes import requests
from test_queues import FIRST_USE, JobQueue, Peers
from test_sessions import Stream

PODS = 12
NOTIFICATION, POLLING_INFO = 200_054, 200_055
# A watch lasts 20 s, and so does a receive. Their ends must not be what finds a job.
PROMPT_S = 10


class Worker:
    """Has one thread, and makes the calls of a library's worker."""

    def __init__(self, cluster: Cluster, sidecar: Caller, queue: str, has_session: bool) -> None:
        self.sidecar, self.path = sidecar, f"/v1/topics/{queue}/groups/{queue}/receive"
        name = f"pod@{uuid.uuid4().hex}"
        self.fields = {"session": name} if has_session else {"worker": name[4:]}
        if has_session:
            cluster.stack.callback(Stream(sidecar, queue, name, concurrency=1).close)
        self.link = http.client.HTTPConnection(sidecar.address, timeout=LIMIT_S)
        cluster.stack.callback(self.link.close)
        self.ask()

    def fileno(self) -> int:
        return self.link.sock.fileno()

    def ask(self) -> None:
        body = self.fields | {"waitMs": 20_000, "attemptId": uuid.uuid4().hex}
        self.link.request("POST", self.path, json.dumps(body))

    def finish(self, job: Any) -> None:
        self.sidecar.call(f"leases/{job['receiptHandle']}/ack", {})
        self.ask()


def next_job(workers: list[Worker], limit_s: float = LIMIT_S) -> tuple[Worker, Any]:
    end = time.monotonic() + limit_s
    while ready := select.select(workers, [], [], max(0, end - time.monotonic()))[0]:
        for job in json.load(ready[0].link.getresponse())["messages"]:
            return ready[0], job
        ready[0].ask()
    pytest.fail("a job waits beside a free worker")


def ask_broker(broker: Caller, code: int, queue: str, **fields: object) -> Any:
    """Begins a remoting request about a queue, and returns its connection."""
    fields |= {"consumerGroup": queue, "topic": queue, "queueId": -1}
    texts = {name: str(value) for name, value in fields.items()}
    head = json.dumps({"code": code, "language": "JAVA", "opaque": 1, "extFields": texts}).encode()
    connection = broker.begin("")
    connection.sendall(struct.pack(">II", 4 + len(head), len(head)) + head)
    return connection


def answer_of(connection: Any) -> dict[str, str]:
    with connection, connection.makefile("rb") as file:
        _, head_length = struct.unpack(">II", file.read(8))
        return json.loads(file.read(head_length))["extFields"]


def until_watched(brokers: Iterable[Caller], queue: str, count: int) -> None:
    def watches(broker: Caller) -> int:
        return int(answer_of(ask_broker(broker, POLLING_INFO, queue))["pollingNum"])

    until(f"{count} watches", lambda: all(watches(broker) >= count for broker in brokers))


def total(cluster: Cluster) -> int:
    return sum(by_code.total() for by_code in requests(cluster))


@pytest.fixture
def cluster(stack: contextlib.ExitStack, folder: Any) -> Cluster:
    return Peers(stack, folder, **FIRST_USE)


def test_a_job_costs_the_same_with_two_sidecars_and_with_twelve(cluster: Cluster) -> None:
    sidecars = [cluster.add_sidecar() for _ in range(PODS)]

    def cost(name: str, places: list[Caller], limit: int | None, is_plain: bool) -> float:
        settings = {"concurrencyLimit": limit} if limit else {}
        queue = Queue(cluster, name) if is_plain else JobQueue(cluster, name, **settings)
        workers = [Worker(cluster, sidecar, name, not is_plain) for sidecar in places]
        until_watched(cluster.brokers, name, len(set(places)))
        costs, before = [], total(cluster)
        for _ in range(9):
            queue.send()
            worker, job = next_job(workers)
            worker.finish(job)
            costs.append(total(cluster) - before)
            before += costs[-1]
        # A sidecar that a busy machine holds up gets a rival, and a receive ends now and then.
        return statistics.median(costs)

    kinds = {"plain": (None, True), "queue": (None, False), "limited": (5, False)}
    for kind, terms in kinds.items():
        few = cost(f"{kind}-few", sidecars[:2], *terms)
        injected = cost(f"{kind}-injected", sidecars, *terms)
        shared = cost(f"{kind}-shared", sidecars[:2] * (PODS // 2), *terms)
        print(f"requests for a job, {kind}: {few}, {injected} injected, {shared} shared")
        # Ten further sidecars that woke would cost at least two requests each.
        assert max(injected, shared) < few + 10, (kind, few, injected, shared)


@pytest.mark.parametrize("settings", [{}, {"concurrencyLimit": 50}], ids=["plain", "limited"])
def test_a_wakeup_passes_full_dead_and_frozen_workers(cluster: Cluster, settings: Any) -> None:
    queue = JobQueue(cluster, "q", **settings)
    workers = [Worker(cluster, cluster.add_sidecar(), "q", True) for _ in range(PODS)]
    until_watched(cluster.brokers, "q", PODS)
    # A worker with a job stays in line at the two other brokers.
    for _ in range(4):
        queue.send()
        workers.remove(next_job(workers)[0])
    free, *others = workers
    for worker in others[:3]:
        worker.sidecar.server.kill()
    for worker in others[3:]:
        worker.sidecar.server.process.send_signal(signal.SIGSTOP)
    for _ in range(6):
        sent, job = queue.send(), {}
        # The job of a frozen sidecar that was a rival for an earlier one may come back.
        while job.get("messageId") != sent:
            _, job = next_job([free], PROMPT_S)
            free.finish(job)


def test_notifications_of_other_programs_all_end(stack: contextlib.ExitStack, folder: Any) -> None:
    cluster = Cluster(stack, folder)
    queue, (broker,) = Queue(cluster, "q"), cluster.brokers
    watch = {"pollTime": 20_000, "bornTime": 0}
    in_line = {"purpose": "watch", "rank": 0, "scaledRank": 0}
    # A field that makes no sense counts as absent.
    plain = [ask_broker(broker, NOTIFICATION, "q", **watch, **it) for it in ({}, {"watcher": "x"})]
    first = ask_broker(broker, NOTIFICATION, "q", **watch, **in_line, watcher=1)
    until_watched([broker], "q", 3)
    queue.send()
    assert answer_of(first)["hasMsg"] == "true"
    for answer in map(answer_of, plain):
        assert answer["hasMsg"] == "true"
        assert "watcher" not in answer
