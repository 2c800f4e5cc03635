"""The settings that code gives a queue, and those that a job has for itself."""

import contextlib
from pathlib import Path
from typing import Any

import pytest
from caller import Caller, Cluster, Queue
from harness.command import WAYBILL, run
from test_queues import DAY_MS, DEFAULTS, FIRST_USE, JobQueue, Peers, command, put


@pytest.fixture
def cluster(stack: contextlib.ExitStack, folder: Path) -> Cluster:
    return Cluster(stack, folder, **FIRST_USE)


def patch(sidecar: Caller, name: str, status: int = 200, **settings: Any) -> Any:
    return put(sidecar, name, status, method="PATCH", **settings)


def test_first_settings(stack: contextlib.ExitStack, folder: Path) -> None:
    """A queue takes the first settings that any code states, on every broker."""
    cluster = Peers(stack, folder, **FIRST_USE)
    sidecar, queue = cluster.sidecar, JobQueue(cluster, "q")
    queue.send("early", tenant="acme")
    first = put(sidecar, "q", retries=0, ordered=True)
    assert first["settings"] == DEFAULTS | {"retries": 0, "ordered": True}
    assert "warnings" not in first
    assert put(sidecar, "q", retries=1)["differences"][0]["actual"] == 0
    for body in "ab":
        queue.send(body, messageGroup="key")
    assert [body for body in queue.finish(3) if body != "early"] == ["a", "b"]
    patch(sidecar, "q", rateLimit="30/m")
    for broker in cluster.brokers:
        (listed,) = command(broker, "queue list")
        assert listed["settings"] == first["settings"] | {"rateLimit": "30/m"}


def test_changes(cluster: Cluster) -> None:
    """Code changes what is its own, and undoes nothing that an administrator has set."""
    sidecar, (broker,) = cluster.sidecar, cluster.brokers
    assert patch(sidecar, "q", 404)["code"] == "QUEUE_NOT_FOUND"
    put(sidecar, "q")
    command(broker, "queue update q --retries 5")
    command(broker, "group update q --max-leases 3")
    stated = put(sidecar, "q", retries=0, concurrencyLimit=9, jobTimeoutMs=5000)["settings"]
    assert stated == DEFAULTS | {"concurrencyLimit": 3, "jobTimeoutMs": 5000}
    for fixed in ({"retries": 1}, {"concurrencyLimit": None}):
        assert patch(sidecar, "q", 409, rateLimit=1, **fixed)["code"] == "SETTING_FIXED"
    changed = patch(sidecar, "q", retries=5, jobTimeoutMs=None, retryJitterPercent=10)
    assert changed["settings"] == DEFAULTS | {"concurrencyLimit": 3, "retryJitterPercent": 10}
    assert "creation" in patch(sidecar, "q", 400, ordered=True)["message"]

    command(broker, "queue create made")
    assert put(sidecar, "made", retries=0)["settings"] == DEFAULTS
    assert "--code-may-change on" in patch(sidecar, "made", 409, retries=0)["message"]
    command(broker, "queue update made --code-may-change on")
    assert patch(sidecar, "made", retries=0)["settings"]["retries"] == 0
    assert command(broker, "queue create made")["result"] == "exists already"
    patch(sidecar, "made", 409, retries=1)


def test_own_settings(cluster: Cluster) -> None:
    """A job's own retries and timeout hold for a worker that extends its own leases."""
    queue = JobQueue(cluster, "q", retries=0, jobTimeoutMs=60_000)
    for wrong, word in (
        ({"jobTimeoutMs": 60_001}, "60000 ms"),
        ({"retryJitterPercent": 101}, "0 to 100"),
        ({"retryDelayMs": 2, "maxRetryDelayMs": 1}, "exceeds"),
        ({"uniqueUntil": "started"}, "uniqueKey"),
        ({"uniqueKey": "k", "uniqueUntil": "soon"}, "started or ended"),
    ):
        refusal = queue.sidecar.call(queue.messages, {"body": "x", **wrong}, 400)
        assert word in refusal["error"]["message"]
    name = queue.send(retries=1, retryDelayMs=0, jobTimeoutMs=1000)
    (first,) = queue.receive(invisibleMs=600_000)
    (second,) = queue.receive(invisibleMs=600_000)
    assert [first.get("lastAttempt"), second.get("lastAttempt")] == [None, True]
    assert "its sender chose" in queue.status(name)["error"]
    plain = Queue(cluster, "plain")
    refused = plain.sidecar.call(plain.messages, {"body": "x", "retries": 1}, 400)
    assert "not a job queue" in refused["error"]["message"]


def test_long_waits(cluster: Cluster) -> None:
    """Only in a job queue does a snooze last a year."""
    for queue, longest in (
        (JobQueue(cluster, "q"), 366 * DAY_MS),
        (Queue(cluster, "p"), DAY_MS // 2),
    ):
        name = queue.send()
        (job,) = queue.receive()
        queue.report("nack", job, 400, count=False, delayMs=longest + 1)
        queue.report("nack", job, count=False, delayMs=longest)
        assert queue.status(name)["nextAt"] >= job["storeTimestamp"] + longest


def test_programs(cluster: Cluster, folder: Path) -> None:
    """`waybill work`, a gRPC consumer, heeds the settings that `waybill job send` gives a job."""
    queue = JobQueue(cluster, "q", retries=0, retryDelayMs=DAY_MS)
    cluster.grpc("job send --queue q --id a --body x --retries 2 --retry-delay 10ms")
    seen = folder / "seen"
    script = f'echo "$WAYBILL_ATTEMPT:$WAYBILL_LAST_ATTEMPT" >> {seen}; exit 1'
    options = ["--queue", "q", "--max-jobs", "3", "--endpoint", cluster.sidecar.address]
    run(WAYBILL, "work", *options, "--", "sh", "-c", script)
    assert seen.read_text().split() == ["1:", "2:", "3:true"]
    assert queue.status("a?waitMs=60000")["state"] == "failed"


def test_listed_messages(cluster: Cluster) -> None:
    """A list has the messages of its jobs on request, as far as they fit."""
    queue = JobQueue(cluster, "q")
    bodies = ["small", "a" * 3_000_000, "b" * 3_000_000, "late"]
    for body in bodies:
        queue.send(body)
    jobs = queue.sidecar.call(f"{queue.group}/jobs?state=waiting&include=message")["jobs"]
    assert [job.get("message", {}).get("body") for job in jobs] == [*bodies[:3], None]
