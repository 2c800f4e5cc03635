"""One team floods its job queue. Another loses nothing, and its calls succeed."""

import contextlib
from pathlib import Path

import pytest
from caller import Cluster, codes
from harness.waiting import until
from test_queues import FIRST_USE, JobQueue, command, put, refusal

MIB = 1 << 20
LARGE: dict[str, object] = {"body": "x" * 100_000}


@pytest.fixture
def cluster(stack: contextlib.ExitStack, folder: Path) -> Cluster:
    log = {"mappedFileSizeCommitLog": MIB, "logBytesMax": 4 * MIB, "maxMessageSize": MIB // 4}
    return Cluster(stack, folder, **FIRST_USE | log)


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({}, "waybill job cancel --queue flood"),
        ({"maxUnfinishedBytes": MIB}, "queue update flood --max-unfinished-bytes"),
    ],
    ids=["no-setting", "bound"],
)
def test_the_flood_pays(cluster: Cluster, settings: dict[str, int], reason: str) -> None:
    flood, other = JobQueue(cluster, "flood", **settings), JobQueue(cluster, "other")
    failed = other.send("fails")
    other.report("nack", other.receive()[0], retry=False)
    other.send("runs")
    (running,) = other.receive(invisibleMs=600_000)
    waiting: list[str] = []
    errors: list[dict[str, str]] = []
    while len(errors) < 10:
        errors += [it["error"] for it in flood.send_list([LARGE]) if "error" in it]
        waiting.append(f"job-{len(waiting)}")
        other.send(waiting[-1])
        assert len(waiting) < 150, "the flood is never refused"
    for error in errors:
        assert (error["code"], error["reason"]) == ("INTERNAL_SERVER_ERROR", "QUEUE_FULL")
        assert reason in error["message"] and "not available" not in error["message"]
    flood.send("child", properties={"waybill-depth": "1"})

    other.report("ack", running, result="done")
    assert other.status(running["messageId"])["result"] == "done"
    assert other.status(failed)["state"] == "failed"
    assert other.finish(len(waiting)) == waiting
    cluster.admin("message cancel --topic flood --group flood --all")
    until("the flood's queue accepts jobs", lambda: codes(flood.send_list([LARGE])) == ["OK"])


def test_options(cluster: Cluster) -> None:
    sidecar, (broker,) = cluster.sidecar, cluster.brokers
    made = command(broker, "topic create t --max-unfinished 1 --max-unfinished-bytes 1.5MiB")
    assert made["topic"]["maxUnfinishedBytes"] == 1.5 * MIB
    command(broker, "queue create q --max-unfinished 1 --max-unfinished-bytes 2GB")
    assert put(sidecar, "q")["settings"]["maxUnfinishedBytes"] == 2e9
    for kind, name in (("topic", "t"), ("queue", "q")):
        for status in (200, 503):
            answer = sidecar.call(f"topics/{name}/messages", {"body": "job"}, status)
        assert answer["error"]["reason"] == "QUEUE_FULL" and answer["error"]["retryable"]
        if kind == "queue":
            for more in ({"messageId": "id", "once": True}, {"delayMs": 60_000}):
                answer = sidecar.call("topics/q/messages", {"body": "job", **more}, 503)
                assert answer["error"]["reason"] == "QUEUE_FULL"
        command(broker, f"{kind} update {name} --max-unfinished default")
        sidecar.call(f"topics/{name}/messages", {"body": "job"})
    assert "queue update" in refusal(broker, "topic update q --max-unfinished 1")
    assert "LITE" in refusal(broker, "topic create lite --type lite --max-unfinished 1")
    assert "2GiB" in refusal(broker, "topic update t --max-unfinished-bytes 2XB")
