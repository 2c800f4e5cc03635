"""What the calls do."""

import gzip
import json
import struct
import time
import zlib

import pytest
from caller import Cluster, Queue, codes
from harness.servers import fetch
from harness.waiting import until


def test_life(cluster: Cluster) -> None:
    """A job is put off, fails, resumes from its checkpoint and ends with a result."""
    queue = Queue(cluster, "life", group="--results on")
    fields = {"tag": "t", "keys": ["a/ü"], "properties": {"p": 'ü"'}}
    name = queue.send("grüß\n", **fields)
    assert queue.status(name)["state"] == "waiting"
    (first,) = queue.receive(worker="pod-1")
    assert first == first | fields | {"body": "grüß\n", "messageId": name}, first
    progress = {"fraction": 0.5, "text": "half"}
    lease = queue.report("extend", first, invisibleMs=7_200_000, checkpoint="5", progress=progress)
    assert abs(lease["invisibleUntil"] / 1000 - time.time() - 7200) < 60, lease
    job = queue.sidecar.call(f"{queue.group}/keys/a%2F%C3%BC")
    assert job == job | {"state": "running", "worker": "pod-1@http", "progress": progress}, job
    queue.report("extend", first, 413, checkpoint="x" * 8193)
    queue.report("nack", lease, count=False, delayMs=1)
    (second,) = queue.receive()
    assert (second["deliveryAttempt"], second["checkpoint"]) == (1, "5"), second
    queue.report("extend", first, 409, checkpoint="stale")
    queue.report("nack", second, error="busy", delayMs=1)
    (third,) = queue.receive()
    assert (third["deliveryAttempt"], queue.status(name)["error"]) == (2, "busy")
    for result in ("done", "again"):
        assert queue.report("ack", third, result=result) == {}
    job = queue.status(f"{name}?waitMs=30000")
    assert (job["state"], job["result"]) == ("succeeded", "done"), job
    queue.sidecar.call(f"{queue.group}/jobs/{name}/cancel", b"", 409)
    queue.sidecar.call(f"{queue.group}/jobs/unknown", status=404)


def test_large_batches(cluster: Cluster) -> None:
    """Only batchSize gets more than 32 jobs, within the limits of group and sidecar."""
    queue = Queue(cluster, "large", group="--results on")
    queue.send_list([{"body": str(number)} for number in range(400)])
    lost = queue.receive(batchSize=100, attemptId="once")
    batches = [
        queue.receive(batchSize=100, attemptId="once"),
        queue.receive(max=100),
        queue.receive(batchSize=1000),
    ]
    assert {job["body"] for job in lost} == {job["body"] for job in batches[0]}
    queue.sidecar = cluster.add_sidecar(grpcClientConsumerLongPollingBatchSize=8)
    batches += [queue.receive(batchSize=100), queue.receive(batchSize=100)]
    assert [len(batch) for batch in batches] == [100, 32, 256, 8, 4]
    jobs = [job for batch in batches for job in batch]
    assert sorted(int(job["body"]) for job in jobs) == list(range(400))
    entries = [{"receiptHandle": job["receiptHandle"]} for job in jobs]
    assert codes(queue.sidecar.call("leases/ack", {"entries": entries})["results"]) == ["OK"] * 400
    for wrong in ({"batchSize": 0}, {"batchSize": 1, "max": 1}):
        queue.sidecar.call(f"{queue.group}/receive", wrong, 400)
    for option in ("slots", "max-leases"):
        limited = Queue(cluster, option, group=f"--{option} 40")
        limited.send_list([{"body": "x"}] * 100)
        assert sum(len(limited.receive(batchSize=100, waitMs=0)) for _ in range(3)) == 40


def test_ends(cluster: Cluster) -> None:
    """Failure for good, and a cancel."""
    queue = Queue(cluster, "ends")
    name = queue.send("hopeless")
    queue.report("nack", queue.receive()[0], retry=False, error="no")
    assert queue.status(name)["state"] == "failed"
    cluster.admin("group create letters")
    letters = queue.sidecar.call("topics/%25DLQ%25ends/groups/letters/receive", b"")
    assert letters["messages"][0]["body"] == "hopeless"
    name = queue.send()
    (job,) = queue.receive()
    assert queue.sidecar.call(f"{queue.group}/jobs/{name}/cancel", b"")["state"] == "running"
    queue.report("extend", job, 409, invisibleMs=60_000)


def test_rules(cluster: Cluster) -> None:
    """Deadlines, unique keys, and a delay with a priority."""
    queue = Queue(cluster, "expiry", group="--on-expiry dead-letter --results on")
    late = queue.send("late", expireAt=int(time.time() * 1000) - 1000)
    queue.send("fresh", expireAfterMs=600_000)
    assert queue.finish(1) == ["fresh"] and not queue.receive(waitMs=0)
    assert queue.status(f"{late}?waitMs=30000")["state"] == "expired"

    queue = Queue(cluster, "unique", "--unique on", "--topics unique")
    name = queue.send(keys=["k"])
    assert queue.send_list([{"body": "x", "keys": ["k"]}]) == [{"messageId": name, "repeat": True}]
    queue.finish(1)
    assert queue.send(keys=["k"]) != name

    queue = Queue(cluster, "later", "--type priority --default-priority 0")
    name = queue.send(priority=3, delayMs=600_000)
    assert queue.sidecar.call(f"{queue.group}/jobs/{name}/cancel", b"")["state"] == "scheduled"
    assert queue.status(name)["state"] == "cancelled"
    queue.send(priority=2, delayMs=1)
    assert queue.receive()[0]["priority"] == 2


def test_lists(cluster: Cluster) -> None:
    """Each entry has its own result, and order and priorities hold."""
    queue = Queue(cluster, "lists")
    results = queue.send_list([{"body": "a"}, {"body": "b", "tag": "|"}, {"body": "c"}])
    assert codes(results) == ["OK", "ILLEGAL_MESSAGE_TAG", "OK"], results
    one, other = (queue.receive(worker=worker)[0]["receiptHandle"] for worker in "ba")
    for verb, fields in (("extend", {"invisibleMs": 60_000}), ("ack", {})):
        entries = [{"receiptHandle": handle, **fields} for handle in (one, other, "bad")]
        results = queue.sidecar.call(f"leases/{verb}", {"entries": entries})["results"]
        assert codes(results) == ["OK", "OK", "INVALID_RECEIPT_HANDLE"], results
    large = {"messages": [{"body": "x" * 1_500_000}] * 3}
    assert codes(queue.sidecar.call(queue.messages, large)["results"]) == ["OK"] * 3

    queue = Queue(cluster, "ordered", "--type fifo", "--orderly true")
    results = queue.send_list([{"body": body, "messageGroup": "a"} for body in (*"123", "", "5")])
    assert codes(results) == ["OK"] * 3 + ["MESSAGE_BODY_EMPTY", "BAD_REQUEST"], results
    queue.send("4", messageGroup="a")
    (job,) = queue.receive()
    assert job["body"] == "1" and not queue.receive(waitMs=0)
    queue.report("ack", job)
    assert queue.finish(3) == ["2", "3", "4"]

    queue = Queue(cluster, "urgent", "--type priority")
    queue.send_list([{"body": level, "priority": int(level)} for level in "1313"])
    assert queue.finish(4) == list("3311")


def test_limits(cluster: Cluster) -> None:
    """Slots count for each worker, and limits and pauses for the group."""
    queue = Queue(cluster, "limits", group="--slots 1 --max-leases 2")
    queue.send_list([{"body": "x"}] * 5)
    (job,) = queue.receive(worker="a", max=5)
    assert [len(queue.receive(worker=worker, waitMs=0)) for worker in "abc"] == [0, 1, 0]
    queue.report("ack", job)
    assert queue.receive(worker="a", waitMs=0)
    cluster.admin("group pause limits")
    answer = queue.sidecar.call(f"{queue.group}/receive", {"waitMs": 0})
    assert answer == {"messages": [], "paused": True}, answer


def test_grpc(cluster: Cluster) -> None:
    """Messages pass to and from gRPC, within a namespace."""
    Queue(cluster, "team%both")
    call, team = cluster.sidecar.call, {"x-mq-namespace": "team"}
    call("topics/both/messages/raw", b"a=b", **team)
    assert cluster.grpc("message receive --topic team%both --group team%both --raw --ack") == "a=b"
    cluster.grpc("message send --topic team%both --body back")
    (job,) = call("topics/both/groups/both/receive", b"", **team)["messages"]
    assert (job["topic"], job["body"]) == ("both", "back")
    call("topics/both/messages/raw?keys=1&keys=2", b"\xff\0", **team)
    (job,) = call("topics/both/groups/both/receive", b"", **team)["messages"]
    assert (job["bodyBase64"], job["keys"]) == ("/wA=", ["1", "2"])


def test_compression(cluster: Cluster) -> None:
    """The compressed body of a remoting producer is restored, or marked."""
    queue = Queue(cluster, "packed")
    # SEND_MESSAGE_V2, whose field f has the flag for compression.
    fields = dict(zip("abcdefgh", "p packed TBW102 1 0 1 1 0".split(), strict=True))
    head = json.dumps({"code": 310, "opaque": 1, "flag": 0, "extFields": fields}).encode()
    for body in (zlib.compress(b"plain"), gzip.compress(b"plain"), b"plain"):
        with cluster.brokers[0].begin("") as broker:
            broker.sendall(struct.pack(">II", 4 + len(head + body), len(head)) + head + body)
            assert b"msgId" in broker.recv(999)
        (job,) = queue.receive()
        assert (job["body"], "bodyError" in job) == ("plain", body == b"plain"), job


def test_three_brokers(stack, folder) -> None:
    """A receive without a wait finds a message on any broker."""
    queue = Queue(Cluster(stack, folder, brokers=3), "spread", "--queues 1")
    brokers = set()
    for _ in range(60):
        assert not queue.receive(waitMs=0)
        name = queue.send()
        (job,) = queue.receive(waitMs=0)
        brokers.add(queue.status(name)["broker"])
        queue.report("ack", job)
    assert len(brokers) == 3


def test_kills(cluster: Cluster) -> None:
    """A job outlives its sidecar, its broker and its worker."""
    queue = Queue(cluster, "kills", group="--results on --retry-delays 1s")
    name = queue.send()
    assert queue.receive(attemptId="once")
    (job,) = queue.receive(attemptId="once")
    assert job["deliveryAttempt"] == 1
    queue.sidecar.server.kill()
    queue.sidecar = cluster.add_sidecar()
    queue.report("extend", job, invisibleMs=100, checkpoint="first")
    (job,) = until("the lease of the silent worker expires", queue.receive)
    assert (job["deliveryAttempt"], job["checkpoint"]) == (2, "first"), job
    queue.report("extend", job, checkpoint="second")
    cluster.brokers[0].server.kill()
    status = f"{queue.group}/jobs/{name}"
    assert queue.sidecar.call(status, status=503)["error"]["retryable"]
    cluster.brokers[0].server.start()
    queue.sidecar = cluster.add_sidecar()
    until("the broker answers", lambda: fetch(queue.sidecar.address, f"/v1/{status}")[0] == 200)
    assert queue.status(name)["checkpoint"] == "second"
    queue.report("ack", job, result="done")
    assert queue.status(name)["result"] == "done"


def test_an_outage_does_not_lengthen_the_lease_that_progress_renews(cluster: Cluster) -> None:
    queue = Queue(cluster, "outage")
    name, _ = queue.send(), queue.send()
    lengths = [60_000, 600_000]
    jobs = [queue.receive(max=1, invisibleMs=ms, worker=f"w{ms}")[0] for ms in lengths]
    cluster.brokers[0].server.kill()
    time.sleep(3)
    cluster.brokers[0].server.start()
    status = f"/v1/{queue.group}/jobs/{name}"
    until("the broker answers", lambda: fetch(queue.sidecar.address, status)[0] == 200)
    entries = [{"receiptHandle": job["receiptHandle"], "progress": {}} for job in jobs]
    results = queue.sidecar.call("leases/extend", {"entries": entries})["results"]
    left = [result["invisibleUntil"] - time.time() * 1000 for result in results]
    assert left == pytest.approx(lengths, abs=2_500)
