"""Waiting for many jobs, following one, and a job that waits for others."""

import contextlib
import http.client
import json
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from caller import Cluster, Queue
from harness import LIMIT_S
from harness.command import WAYBILL
from harness.servers import fetch


def statuses(queue: Queue, ids: list[str], status: int = 200, **fields: object) -> Any:
    return queue.sidecar.call(f"{queue.group}/status", {"ids": ids, **fields}, status)


def events(queue: Queue, name: str) -> Iterator[tuple[str, Any]]:
    connection = http.client.HTTPConnection(queue.sidecar.address, timeout=LIMIT_S)
    with contextlib.closing(connection):
        connection.request("GET", f"/v1/{queue.group}/jobs/{name}/events")
        event, comments = "", 0
        for line in connection.getresponse():
            field, _, value = line.decode().partition(": ")
            comments += field == ":\n"
            assert comments < 20, "the expected event does not come"
            if field == "event":
                event = value.strip()
            elif field == "data":
                yield event, json.loads(value)


@pytest.mark.parametrize("brokers", [1, 3])
def test_a_wait_for_many_returns_at_each_end(stack, folder, brokers):
    cluster = Cluster(stack, folder, brokers)
    queue = Queue(cluster, "q", "--queues 1", "--results on")
    ids = [queue.send() for _ in range(6)]
    answer = statuses(queue, [*ids, "none", ids[0]])
    assert [job["messageId"] for job in answer["jobs"]] == ids
    assert (answer["notFound"], answer["pending"]) == (["none"], [])
    assert statuses(queue, ids, waitMs=1) == {"jobs": [], "notFound": [], "pending": ids}
    assert statuses(queue, [*ids, "none"], waitMs=600_000)["notFound"] == ["none"]
    pending = ids
    with ThreadPoolExecutor() as pool:
        while pending:
            wait = pool.submit(statuses, queue, pending, waitMs=600_000)
            (job,) = queue.receive()
            queue.report("ack", job, result=job["messageId"])
            (ended,), pending = wait.result()["jobs"], wait.result()["pending"]
            assert ended["result"] == ended["messageId"] == job["messageId"]
    bare = statuses(queue, ids, results=False)["jobs"]
    assert [(job["state"], "result" in job) for job in bare] == [("succeeded", False)] * 6
    statuses(queue, ["a"] * 4097, 400)

    cluster.brokers[0].server.kill()
    answer = statuses(queue, [*ids, "none"], 503 if brokers == 1 else 200)
    if brokers > 1:
        hidden = [job["messageId"] for job in bare if job["broker"] == "broker-0"]
        assert answer["pending"] == [*hidden, "none"] and answer["unavailable"]


@pytest.mark.soak
def test_large_results_are_left_pending(cluster):
    queue = Queue(cluster, "q", group="--results on")
    ids = [queue.send() for _ in range(3)]
    for _ in ids:
        queue.report("ack", queue.receive()[0], result="x" * 2_100_000)
    assert statuses(queue, ids)["pending"] == ids[2:]
    assert statuses(queue, ids, results=False)["pending"] == []


def test_events_and_the_command_follow_a_job(stack, folder):
    queue = Queue(Cluster(stack, folder, 2), "q", group="--results on")
    line = f"job send --queue q --id a --body x --follow --endpoint {queue.sidecar.address}"
    words = [WAYBILL, *line.split(), f"--timeout={int(LIMIT_S)}s"]
    sender = stack.enter_context(
        subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    )
    stack.callback(sender.kill)
    assert any(it.startswith("sent a") for it in sender.stderr)
    stream = events(queue, "a")
    assert next(stream)[1]["state"] == "waiting"
    (job,) = queue.receive()
    assert any(it["state"] == "running" for _, it in stream)
    for progress in ({"fraction": 0.25}, {"fraction": 0.5, "text": "audio"}):
        queue.report("extend", job, progress=progress)
        assert any((event, it.get("progress")) == ("status", progress) for event, it in stream)
    assert "running 50% audio\n" in sender.stderr
    queue.report("ack", job, result="done")
    *_, (event, end) = stream
    assert (event, end["result"]) == ("end", "done")
    assert (sender.stdout.read(), sender.wait()) == ("done", 0)
    assert [(event, it["result"]) for event, it in events(queue, "a")] == [("end", "done")]
    path = f"/v1/{queue.group}/jobs/a/events"
    assert fetch(queue.sidecar.address, path, **{"Last-Event-ID": "end"})[0] == 204
    queue.sidecar.call(f"{queue.group}/jobs/none/events", status=404)


def test_a_snooze_with_a_progress_shows_and_does_not_expire(cluster):
    queue = Queue(cluster, "q", "--queues 1", "--results on")
    parent, progress = queue.send(expireAt=1_600_000_000_000), {"text": "212 of 300"}
    queue.report("nack", queue.receive()[0], delayMs=0, error="an early failure")
    (job,) = queue.receive()
    queue.report("nack", job, 400, progress=progress)
    queue.report("nack", job, count=False, delayMs=3_600_000, progress=progress)
    plain = queue.send(expireAt=1_600_000_000_000)
    queue.report("nack", queue.receive()[0], count=False, delayMs=3_600_000)
    cluster.brokers[0].server.kill()
    cluster.brokers[0].server.start()
    queue.sidecar = cluster.add_sidecar()
    cluster.admin("group update q --expire-after 9h")
    assert queue.status(f"{plain}?waitMs=20000")["state"] == "expired"
    status = queue.status(parent)
    assert (status["state"], status["progress"]) == ("retrying", progress)
    assert "error" not in status
    queue.sidecar.call(f"{queue.group}/retry", {"id": parent})
    assert queue.receive()[0]["deliveryAttempt"] == 2
