"""A job queue that is spread over three brokers on volumes, while one of them is away."""

import contextlib
import re
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from caller import Caller, codes
from harness import ports, servers
from harness.command import WAYBILL, attempt, waybill
from harness.waiting import until
from test_homes import Homes
from test_queues import FIRST_USE, JobQueue, command, put, repeats


@pytest.fixture
def cluster(stack: contextlib.ExitStack, folder: Path) -> Homes:
    return Homes(stack, folder, **FIRST_USE)


@contextlib.contextmanager
def frozen(broker: Caller) -> Iterator[None]:
    broker.server.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        broker.server.process.send_signal(signal.SIGCONT)


@contextlib.contextmanager
def killed(broker: Caller) -> Iterator[None]:
    broker.server.kill()
    yield
    broker.server.start()


def send_as_library(queue: JobQueue, *jobs: dict[str, str]) -> Any:
    body = {"messages": [{"body": "x", **job} for job in jobs]}
    return queue.sidecar.call(f"{queue.messages}/batch", body)["results"]


def fill(queue: JobQueue) -> None:
    """Gives every broker jobs: the sidecar takes their ten message queues in turn."""
    for _ in range(30):
        queue.send()


def settings_at(broker: Caller) -> tuple[bool, int, int | None]:
    (queue,) = command(broker, "queue list")
    return queue["paused"], queue["settings"]["retries"], queue["settings"].get("concurrencyLimit")


def preview(console: str, query: str) -> str:
    """Returns the address that confirms an action of the console."""
    page = servers.fetch(console, f"/confirm?{query}")[1].decode()
    (action,) = re.findall(r'action="(/action[^"]*)"', page)
    return action


def run_action(console: str, action: str) -> None:
    servers.fetch(console, action, "")
    until("its end", lambda: b"<h1>Running" not in servers.fetch(console, action)[1])
    assert b'<p class="banner good">' in servers.fetch(console, action)[1]


def test_plain_sends_pass_a_frozen_broker_and_are_stored_once(cluster: Homes) -> None:
    queue = JobQueue(cluster, "q")
    send_as_library(queue, {"messageId": "first"})
    with frozen(cluster.brokers[1]):
        names = [f"job-{number}" for number in range(30)]
        results = [send_as_library(queue, {"messageId": name})[0] for name in names]
    assert repeats(results) == [None] * 30
    assert not any(result.get("unchecked") for result in results)
    queue.sidecar = cluster.add_sidecar()
    until("every broker counts", lambda: "unavailable" not in queue.sidecar.call("queues/q"))
    assert queue.counts() == {"waiting": 31}


def test_a_queue_is_full_only_once_all_its_brokers_are(cluster: Homes) -> None:
    queue = JobQueue(cluster, "q", maxUnfinished=3)
    for number in range(9):
        assert codes(send_as_library(queue, {"messageId": f"job-{number}"})) == ["OK"]
    assert queue.sidecar.call(queue.messages, {"body": "x"}, 503)["error"]["reason"] == "QUEUE_FULL"
    assert queue.counts() == {"waiting": 9}


def test_a_unique_key_is_not_doubled(cluster: Homes) -> None:
    queue = JobQueue(cluster, "q")
    keyed = [{"uniqueKey": f"key-{number}"} for number in range(30)]
    first = [send_as_library(queue, job)[0]["messageId"] for job in keyed]
    with killed(cluster.brokers[2]):
        again = [send_as_library(queue, job, {}) for job in keyed]
        assert {codes(pair)[0] for pair in again} == {"OK", "TOO_MANY_REQUESTS"}
        for name, (unique, plain) in zip(first, again, strict=True):
            assert unique.get("messageId", name) == name
            assert "error" not in plain
        queue.sidecar.call(queue.messages, {"body": "x", "uniqueKey": "new"}, 429)
    for name, job in zip(first, keyed, strict=True):
        found = until("an answer", lambda job=job: send_as_library(queue, job)[0].get("messageId"))
        assert found == name


@pytest.mark.parametrize("away", [killed, frozen])
def test_a_returning_broker_learns_of_a_pause_first(cluster: Homes, away: Any) -> None:
    queue = JobQueue(cluster, "q")
    fill(queue)
    first, _, last = cluster.brokers
    beside = cluster.add_sidecar(namesrvAddr=last.address)
    with away(last):
        done = attempt(WAYBILL, "queue", "pause", "q", "--cluster", first.address)
        assert (done.returncode, "when it is back" in done.stderr) == (0, True), done.stderr
        put(queue.sidecar, "q", method="PATCH", concurrencyLimit=40)
    assert beside.call(f"{queue.group}/receive", {"waitMs": 1000})["messages"] == []
    until("it has both changes", lambda: settings_at(last) == (True, 5, 40))
    assert queue.counts().keys() == {"waiting"}
    cluster.run("queue resume q")
    until("a job", lambda: beside.call(f"{queue.group}/receive", {"waitMs": 1000})["messages"])


def test_the_consoles_changes_reach_a_returning_broker(cluster: Homes, folder: Path) -> None:
    JobQueue(cluster, "q")
    # The console would ask this one first, and has not noticed its end yet.
    absent = min(cluster.brokers, key=lambda broker: broker.address)
    console = ports.address()
    brokers = [word for broker in cluster.brokers for word in ("--broker", broker.address)]

    def confirm(query: str) -> None:
        run_action(console, preview(console, query))

    with servers.serving(folder / "console", "console", "--listen", console, *brokers):
        until("the first sample", lambda: b"queue=q" in servers.fetch(console, "/")[1])
        with killed(absent):
            confirm("action=pause&group=q")
            confirm("action=settings&queue=q&retries=1")
            confirm("action=settings&group=q&max-leases=4")
    until("it has all changes", lambda: settings_at(absent) == (True, 1, 4))


def test_the_consoles_action_on_a_schedule_passes_a_dead_broker(
    cluster: Homes, folder: Path
) -> None:
    JobQueue(cluster, "q")
    absent, home, _ = sorted(cluster.brokers, key=lambda broker: broker.address)
    console = ports.address()
    brokers = [word for broker in cluster.brokers for word in ("--broker", broker.address)]
    schedule = "action=schedule&queue=q&name=n&verb="
    with servers.serving(folder / "console", "console", "--listen", console, *brokers):
        until("the first sample", lambda: b"sampled at" in servers.fetch(console, "/")[1])
        # The first broker to get a schedule keeps all of them.
        yearly = ["--queue", "q", "--cron", "0 0 1 1 *", "--broker", home.address]
        waybill("schedule", "create", "n", *yearly)
        earlier = preview(console, f"{schedule}run")
        with killed(absent):
            run_action(console, earlier)
            run_action(console, preview(console, f"{schedule}pause"))
    assert command(home, "schedule describe n --queue q")["paused"]


def test_the_console_creates_and_deletes_a_queue_only_on_all_brokers(
    cluster: Homes, folder: Path
) -> None:
    console = ports.address()
    brokers = [word for broker in cluster.brokers for word in ("--broker", broker.address)]
    with servers.serving(folder / "console", "console", "--listen", console, *brokers):
        until("the first sample", lambda: b"sampled at" in servers.fetch(console, "/")[1])
        for name in ("kept", "deleted"):
            run_action(console, preview(console, f"action=create-queue&queue={name}"))
        run_action(console, preview(console, "action=delete-queue&queue=deleted"))
        for broker in cluster.brokers:
            assert [queue["name"] for queue in command(broker, "queue list")] == ["kept"]
        cluster.brokers[0].server.kill()
        for query in ("create-queue&queue=new", "delete-queue&queue=kept"):
            assert servers.fetch(console, f"/confirm?action={query}")[0] == 503


def test_changes_in_different_outages_merge(cluster: Homes) -> None:
    """A change that names one broker stays there."""
    JobQueue(cluster, "q")
    first, second, last = cluster.brokers
    command(second, "queue update q --concurrency-limit 3")
    last.server.kill()
    cluster.run("queue update q --retries 1")
    first.server.kill()
    with killed(second):
        last.server.start()
        cluster.run("queue pause q")
    first.server.start()
    merged = [(True, 1, None), (True, 1, 3), (True, 1, None)]
    until("they agree", lambda: [settings_at(broker) for broker in cluster.brokers] == merged)


def test_a_change_that_changes_nothing_still_beats_an_absent_broker(cluster: Homes) -> None:
    queue = JobQueue(cluster, "q")
    first, second, last = cluster.brokers
    with killed(first), killed(second):
        cluster.run("queue pause q")
        put(cluster.add_sidecar(), "q", method="PATCH", retries=1)
        cluster.run("queue update q --concurrency-limit 3")
        last.server.kill()
    cluster.run("queue resume q")
    queue.sidecar = cluster.add_sidecar()
    put(queue.sidecar, "q", method="PATCH", retries=5, concurrencyLimit=None)
    last.server.start()
    stated = [(False, 5, None)] * 3
    until("they agree", lambda: [settings_at(broker) for broker in cluster.brokers] == stated)


def test_a_new_queue_gets_no_settings_of_a_deleted_one(cluster: Homes) -> None:
    JobQueue(cluster, "q", concurrencyLimit=3)
    first, second, last = cluster.brokers
    cluster.run("queue pause q")
    cluster.run("queue update q --retries 1")
    with killed(last):
        for broker in (first, second):
            command(broker, "queue delete q")
        with killed(first):
            pass
        assert put(cluster.add_sidecar(), "q", retries=2)["created"]
    stated = [(False, 2, None)] * 3
    until("they agree", lambda: [settings_at(broker) for broker in cluster.brokers] == stated)


def test_a_job_that_ends_frees_its_place_on_a_lost_broker(cluster: Homes) -> None:
    queue = JobQueue(cluster, "q", concurrencyLimit=1)
    fill(queue)
    (job,) = queue.receive(invisibleMs=600_000, waitMs=20_000)
    assert queue.receive(waitMs=500) == []
    cluster.broker(queue.status(job["messageId"])["broker"]).server.kill()
    assert queue.receive(waitMs=1000) == []
    queue.report("ack", job, 503)
    worker, queue.sidecar = queue.sidecar, cluster.add_sidecar()
    assert len(queue.receive(invisibleMs=600_000, waitMs=20_000)) == 1
    worker.call(f"leases/{job['receiptHandle']}/ack", {}, 503)
    assert queue.receive(waitMs=1000) == []


def test_a_repeated_outcome_frees_no_place_of_another_job(cluster: Homes) -> None:
    queue = JobQueue(cluster, "q", concurrencyLimit=2)
    lost = cluster.brokers[2]
    beside = cluster.add_sidecar(namesrvAddr=lost.address)
    for _ in range(3):
        beside.call(queue.messages, {"body": "x"})
    long = {"invisibleMs": 600_000, "waitMs": 20_000}
    (ended,) = queue.receive(**long)
    queue.report("ack", ended)
    for _ in range(2):
        assert len(queue.receive(**long)) == 1
    fill(queue)
    assert queue.receive(waitMs=500) == []
    lost.server.kill()
    # The worker has not heard the first answer.
    queue.report("ack", ended, 503)
    assert queue.receive(waitMs=3000) == []
