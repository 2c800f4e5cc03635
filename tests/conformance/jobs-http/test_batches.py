"""A batch has the effect of its messages sent one by one."""

import contextlib
import signal
import threading
import time
from collections.abc import Iterator
from typing import Any

import pytest
from caller import Cluster, Queue, codes
from harness.waiting import until
from test_queues import DAY_MS, FIRST_USE, JobQueue, repeats


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Has one broker, which creates job queues on first use."""
    with contextlib.ExitStack() as stack:
        yield Cluster(stack, tmp_path_factory.mktemp("batches"), **FIRST_USE)


def ordered(body: str, key: str = "k", **fields: object) -> dict[str, object]:
    """Returns a message with an order key."""
    return {"body": body, "messageGroup": key, **fields}


def test_delayed_messages_keep_their_order(cluster: Cluster) -> None:
    """Each has its own request."""
    queue, bodies = JobQueue(cluster, "delayed", ordered=True), [str(n) for n in range(40)]
    results = queue.send_list([ordered(body, delayMs=3000) for body in bodies])
    assert len({result["recallHandle"] for result in results}) == len(bodies)
    assert queue.finish(len(bodies)) == bodies


@pytest.mark.parametrize("copies", [0, 2])
def test_a_delay_outlasts_the_requests_before_it(cluster: Cluster, copies: int) -> None:
    """Only a message that waits for the broker's timer has a recall handle."""
    queue = JobQueue(cluster, f"outlasts-{copies}", ordered=True)
    broker = cluster.brokers[0].server.process
    queue.send_list([ordered("fills the sidecar's caches", delayMs=60_000)])
    broker.send_signal(signal.SIGSTOP)
    threading.Timer(1.5, broker.send_signal, [signal.SIGCONT]).start()
    # A repeat waits for its original, and so do the messages behind it.
    first = [ordered("original", "j", uniqueKey="u"), ordered("repeat", uniqueKey="u")][:copies]
    results = queue.send_list(first + [ordered("x", delayMs=1000)] * 20)
    assert any("recallHandle" in result for result in results[10:]), results


def test_a_delay_of_just_over_a_day_is_accepted(cluster: Cluster) -> None:
    """It falls below the limit of plain topics while a new sidecar looks up the queue."""
    queue, broker = JobQueue(cluster, "tomorrow"), cluster.brokers[0].server.process
    queue.sidecar = cluster.add_sidecar()
    broker.send_signal(signal.SIGSTOP)
    threading.Timer(0.8, broker.send_signal, [signal.SIGCONT]).start()
    due_ms = round(time.time() * 1000) + DAY_MS + 400
    assert codes(queue.send_list([{"body": "x", "deliverAt": due_ms}])) == ["OK"]


def test_a_failure_stops_only_its_order_key(cluster: Cluster) -> None:
    """That includes delayed messages, and a repeat that waits for its original."""
    queue = JobQueue(cluster, "stopped", ordered=True)
    stopped = [ordered("later", delayMs=60_000), ordered("repeat", uniqueKey="u"), ordered("last")]
    results = queue.send_list([ordered("other", "j", uniqueKey="u"), ordered(""), *stopped])
    assert codes(results) == ["OK", "MESSAGE_BODY_EMPTY"] + ["BAD_REQUEST"] * 3
    assert queue.counts() == {"waiting": 1}


def test_messages_behind_a_full_queue_are_retryable(cluster: Cluster) -> None:
    """The batch is too large for one request."""
    queue = JobQueue(cluster, "full", ordered=True, maxUnfinished=1)
    until("it is full", lambda: codes(queue.send_list([ordered("x")])) != ["OK"])
    errors = [result["error"] for result in queue.send_list([ordered("x" * 10_000)] * 300)]
    assert "an earlier message" in errors[-1]["message"]
    assert {(error.get("reason"), error["retryable"]) for error in errors} == {("QUEUE_FULL", True)}


@pytest.mark.parametrize("field", ["uniqueKey", "messageId", "keys"])
def test_the_first_of_two_repeats_is_stored(cluster: Cluster, field: str) -> None:
    """Each of the two requests has the original of a message in the other."""
    kinds: list[dict[str, Any]] = [{"priority": 1}, {"priority": 2}]
    if field == "keys":
        queue = Queue(cluster, field, "--type fifo --dedup-window 1h --dedup-by key")
        kinds = [{"messageGroup": "j"}, {"messageGroup": "k"}]
    else:
        queue = JobQueue(cluster, field)
    common = {"body": "x", "once": field == "messageId"}
    entries = [("a", 0), ("b", 1), ("a", 1), ("b", 0)]
    results = queue.send_list([common | {field: name} | kinds[kind] for name, kind in entries])
    assert repeats(results) == [None, None, results[0]["messageId"], results[1]["messageId"]]


def test_the_first_of_two_repeats_is_stored_after_a_failed_one(cluster: Cluster) -> None:
    """The last message could share a request with the failed one."""
    queue = JobQueue(cluster, "after-failed")
    entries = [("", 1), ("first", 2), ("second", 1)]
    results = queue.send_list([{"body": b, "uniqueKey": "k", "priority": p} for b, p in entries])
    assert codes(results) == ["MESSAGE_BODY_EMPTY", "OK", "OK"]
    assert repeats(results[1:]) == [None, results[1]["messageId"]]
    assert queue.finish(1) == ["first"]


@pytest.mark.parametrize("holder", ["stored", "in-batch"])
def test_a_repeat_leaves_its_id_free(cluster: Cluster, holder: str) -> None:
    """It is not stored, so the next message with that id is a new job."""
    queue = JobQueue(cluster, f"free-id-{holder}")
    first, *rest = [
        {"body": "1", "once": True, "messageId": "a", "uniqueKey": "k"},
        {"body": "2", "once": True, "messageId": "b", "uniqueKey": "k"},
        {"body": "3", "once": True, "messageId": "b"},
        {"body": "4", "once": True, "messageId": "b", "uniqueKey": "k"},
    ]
    batches = [[first], rest] if holder == "stored" else [[first, *rest]]
    results = [result for batch in batches for result in queue.send_list(batch)]
    assert repeats(results) == [None, "a", None, "b"]
    assert sorted(queue.finish(2)) == ["1", "3"]


@pytest.mark.parametrize("once", [False, True])
def test_the_repeat_of_a_finished_job_leaves_its_key_free(cluster: Cluster, once: bool) -> None:
    """The next job with that key is new, and takes it."""
    queue = JobQueue(cluster, f"free-key-{once}")
    jobs = [{"body": name, "once": once, "messageId": name, "uniqueKey": "k"} for name in "abca"]
    queue.send_list(jobs[:1])
    queue.finish(1)
    assert repeats(queue.send_list(jobs)) == ["a", None, "b", "a"]
    assert queue.finish(1) == ["b"]


def test_an_overlong_id_fails_alone(cluster: Cluster) -> None:
    """Only the stored form shows that it is too long."""
    messages = [{"body": "a"}, {"body": "b", "messageId": "x" * 33_000}, {"body": "c"}]
    results = JobQueue(cluster, "overlong").send_list(messages)
    assert codes(results) == ["OK", "MESSAGE_PROPERTIES_TOO_LARGE", "OK"]
