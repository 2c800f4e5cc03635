"""A broker with homes returns with an older log, or with none."""

import contextlib
from pathlib import Path

import pytest
from caller import Caller
from harness.command import WAYBILL, run, waybill
from harness.servers import fetch
from harness.waiting import until
from test_homes import Homes
from test_lost_logs import LOST, configure, erase, folder_of, is_ready, page, start_with_loss
from test_queues import FIRST_USE, JobQueue, command, put

NAMES = [f"job-{number}" for number in range(3)]
MARKED = "a new step of a job queue's move"
COPIED = "copied the settings of a job queue"


@pytest.fixture
def homes(stack: contextlib.ExitStack, folder: Path) -> Homes:
    return Homes(stack, folder, jobQueueHome="auto", **FIRST_USE)


def lines(broker: Caller, *words: str) -> int:
    """Counts the lines of a broker's log that have all these words."""
    log = broker.server.log.read_text().splitlines()
    return sum(all(word in line for word in words) for line in log)


def move(homes: Homes, new: str) -> None:
    """Moves the queue, and waits until the third broker has heard of that from both homes."""
    old = homes.home("q")
    (third,) = (each for each in homes.brokers if folder_of(each).name not in (old, new))
    before = {name: lines(third, MARKED, name) for name in (old, new)}
    line = f"queue move q --home {new} --wait"
    until("the brokers agree on the move", lambda: homes.run(line), ignoring=(AssertionError,))
    until("the marks", lambda: all(lines(third, MARKED, name) > before[name] for name in before))


def pause(homes: Homes) -> None:
    """Pauses the queue, and waits until the other brokers have a copy of that."""
    home = homes.broker(homes.home("q"))
    others = [broker for broker in homes.brokers if broker is not home]
    homes.run("queue pause q")
    until("the copies", lambda: all(lines(other, COPIED, "paused=true") for other in others))


def restore(homes: Homes, broker: Caller) -> None:
    erase(broker)
    own = folder_of(broker)
    words = "--from", homes.folder / "backups", "--log", own.name, "--store", own / "data"
    waybill("backup", "restore", "latest", *words)


def gap(broker: Caller) -> str:
    return until("the gap is reported", lambda: page(broker)["log"].get("gap"))


def settings(broker: Caller) -> list[tuple[bool, int]]:
    return [(each["paused"], each["settings"]["retries"]) for each in command(broker, "queue list")]


def test_an_old_home_reports_its_restore_and_hands_its_jobs_over(homes: Homes) -> None:
    queue = JobQueue(homes, "q", retries=7)
    for name in NAMES:
        queue.send(name)
    old = homes.home("q")
    new = homes.other_than(old)
    homes.run(f"backup create --to {homes.folder}/backups")
    move(homes, new)
    assert queue.finish(3) == NAMES
    homes.run("queue update q --retries 2")
    broker = homes.broker(old)
    restore(homes, broker)
    broker.server.start()

    gap_id = gap(broker)
    assert is_ready(broker) and broker.server.metric(LOST)
    until("a log line", lambda: lines(broker, "ERROR", f"accept-loss {gap_id}"))
    top = run(WAYBILL, "top", "--once", "--cluster", broker.address)
    assert f"{old} has lost the end of its log" in top
    until("one broker has the queue", lambda: homes.holders("q") == [new])
    assert queue.finish(3) == NAMES
    assert settings(homes.broker(new)) == [(False, 2)]

    broker.server.stop()
    broker.server.start()
    assert gap(broker) == gap_id
    assert homes.run(f"broker accept-loss {gap_id}")["broker"] == old
    assert not broker.server.metric(LOST)


def test_a_new_home_reports_its_restore_and_gets_the_queue_back(homes: Homes) -> None:
    queue = JobQueue(homes, "q", retries=7)
    queue.send()
    new = homes.other_than(homes.home("q"))
    homes.run(f"backup create --to {homes.folder}/backups")
    move(homes, new)
    pause(homes)
    broker = homes.broker(new)
    restore(homes, broker)
    broker.server.start()

    gap_id = gap(broker)
    until("the queue is back", lambda: settings(broker) == [(True, 7)])
    assert homes.holders("q") == [new]
    configure(broker, "acceptedLogLosses", [gap_id])
    until("the report ends", lambda: not broker.server.metric(LOST))


def test_a_restore_of_all_brokers_is_no_loss(homes: Homes) -> None:
    queue = JobQueue(homes, "q")
    queue.send("kept")
    first = homes.home("q")
    second = homes.other_than(first)
    move(homes, second)
    homes.run(f"backup create --to {homes.folder}/backups")
    move(homes, first)
    for broker in homes.brokers:
        restore(homes, broker)
    for broker in homes.brokers:
        broker.server.start()
    homes.sidecar = queue.sidecar = homes.add_sidecar()
    # A peer takes a new mark only from a log that has the one which it remembers.
    move(homes, first)
    assert not any(broker.server.metric(LOST) for broker in homes.brokers)
    assert queue.finish(1) == ["kept"]


def test_an_emptied_home_gets_its_queues_back_with_their_settings(homes: Homes) -> None:
    JobQueue(homes, "q", retries=7, concurrencyLimit=1)
    pause(homes)
    before = put(homes.sidecar, "q")
    broker = homes.broker(homes.home("q"))
    log_id = page(broker)["log"]["id"]
    erase(broker)
    start_with_loss(broker)
    homes.run(f"broker accept-loss {log_id}")
    # A worker that states nothing may open the queue before the broker has missed it.
    after = until("it opens", lambda: put(homes.sidecar, "q"), ignoring=(AssertionError,))
    assert (after["paused"], after["settings"]) == (True, before["settings"])


def test_a_deleted_queue_stays_deleted_although_peers_have_copies(homes: Homes) -> None:
    JobQueue(homes, "q", retries=7)
    pause(homes)
    home = homes.broker(homes.home("q"))
    others = [broker for broker in homes.brokers if broker is not home]
    # Without a majority, the name keeps its home.
    for other in others:
        other.server.kill()
    command(home, "queue delete q")
    for other in others:
        other.server.start()
    sidecar = homes.add_sidecar()
    assert fetch(sidecar.address, "/v1/queues/q")[0] == 404
    made = put(sidecar, "q")
    assert (made["created"], made["paused"], made["settings"]["retries"]) == (True, False, 5)
