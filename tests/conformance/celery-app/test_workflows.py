"""Chains, groups and chords through a death, a full queue, a flood and a deletion."""

import os

import pytest
import shop
from celery import chord, group
from celery_site import CREATING, Deployment, Waybill, error_of, get
from harness.waiting import until
from kombu.exceptions import OperationalError
from shop import add, note, total

BRIEF = {"broker_transport_options": {"timeout": 3}, "task_publish_retry": False}


def soak(*values):
    return pytest.param(*values, marks=pytest.mark.soak)


def unfinished(server):
    counts = server.jobs("counts")["counts"]
    return sum(counts[state] for state in ("scheduled", "waiting", "running", "retrying"))


def wide(count):
    return chord([add.si(it, 0) for it in range(count)], total.s())


@pytest.mark.parametrize("backend", ["", soak("file://{}")])
def test_the_successors_of_a_repeated_task_run_once(place, server, redis, backend):
    server.admin("queue create celery --retry-delay 1s")
    site = Deployment(*place, server.url, backend.format(place[1]) or redis)
    dying = site.worker()
    first = shop.mortal.s().set(link=[note.si("ran link")])
    branches = group(note.si("ran a"), note.si("ran b") | note.si("ran c"))
    flow = (first | branches | note.si("ran d")).delay()
    site.noted("mortal")
    dying.wait()
    site.worker()
    site.noted("mortal", 2)
    get(flow)
    until("all end", lambda: not unfinished(server))
    assert sorted(site.notes("ran ")) == ["a", "b", "c", "d", "link"]


@pytest.mark.parametrize(
    ("bound", "flows", "count"),
    [("bytes 1KiB", 1, 40), soak("4", 4, 300), soak("300", 300, 3), soak("bytes 200KiB", 5, 70)],
)
def test_wide_groups_end_in_a_full_queue_with_one_slot(site, server, bound, flows, count):
    results = [(add.s(1, 1) | wide(count)).delay() for _ in range(flows)]
    server.admin(f"queue update celery --max-unfinished{' ' if bound.isdigit() else '-'}{bound}")
    site.worker()
    assert [it.get(240) for it in results] == [sum(range(count))] * flows
    assert site.log().count("Task shop.add") == 2 * flows * (count + 1)  # received, succeeded


@pytest.mark.soak
@pytest.mark.parametrize(("backend", "options"), [("", ""), ("file://{}", "--ordered")])
def test_a_chord_is_accepted_or_refused_as_a_whole(place, server, redis, backend, options):
    server.admin(f"queue create celery --max-unfinished 4 {options}")
    site = Deployment(*place, server.url, backend.format(place[1]) or redis, **BRIEF)
    with pytest.raises(OperationalError, match="4194304"):
        chord([note.si("refused"), note.si("x" * (4 << 20))], total.s()).delay()
    accepted = wide(20).delay()
    with pytest.raises(OperationalError, match="has reached its bound"):
        chord([note.si("refused") for _ in range(3)], total.s()).delay()
    site.worker()
    assert get(accepted) == sum(range(20))
    until("all end", lambda: not unfinished(server))
    assert not site.count("refused")


@pytest.mark.soak
def test_a_cancelled_overflow_revokes_its_tasks(site, server):
    server.admin("queue create celery --max-unfinished 1")
    stored, carried = group(add.s(1, 1), add.s(2, 2)).delay()
    assert server.jobs("cancel", {"tag": "waybill.overflow"})["jobs"] == 1
    site.worker()
    assert (get(stored), error_of(carried)) == (2, "TaskRevokedError: revoked")


@pytest.mark.parametrize("is_created_again", [False, soak(True)])
def test_a_deleted_queue_ends_get(site, server, is_created_again):
    flow = (add.s(1, 1) | add.s(2)).delay()
    server.admin("queue delete celery --yes")
    if is_created_again:
        site.worker()
        assert get(add.delay(1, 1)) == 2
    assert error_of(flow).startswith(f"JobNotFound: task {flow.parent.id}")


@pytest.mark.soak
def test_a_flood_drops_no_rpc_result(place):
    limits = {"logBytesMax": 4 << 20, "mappedFileSizeCommitLog": 1 << 20, "maxMessageSize": 1 << 18}
    server = Waybill(*place, broker=CREATING | limits)
    Deployment(*place, server.url, "rpc://").worker()
    server.reaches(result := add.delay(1, 1), "succeeded")
    server.admin("topic create flood --queues 1 --unfinished drop")
    cursor = server.call("topics/flood/messages?after=end")["cursor"]

    def has_dropped_messages():
        server.call("topics/flood/messages", {"body": os.urandom(100_000).hex()})
        return server.call(f"topics/flood/messages?after={cursor}&filter=none").get("missed")

    until("the log is truncated", has_dropped_messages)
    assert get(result) == 2
