"""Jobs and reports as people write them, and what reports do to a lease."""

import json
import time

from caller import Cluster, Queue, codes
from harness.command import WAYBILL, attempt, run, running, waybill
from harness.waiting import until

WRITTEN = '{"id": 123456789012345678901234567890, "price": 1.10}'


def send_command(cluster, topic, *options, line="", is_refused=False):
    """Returns the standard error of a send."""
    words = ["message", "send", "--topic", topic, "--endpoint", cluster.sidecar.address]
    done = attempt(WAYBILL, *words, *options, input=line)
    assert bool(done.returncode) == is_refused, done.stderr
    return done.stderr


def test_one_reader(cluster: Cluster) -> None:
    """A single send, a list and --json-lines store the same job, or all refuse it."""
    queue = Queue(cluster, "q", "--type mixed")
    for fields, stored, cause in (
        (f'"body": {WRITTEN}', {"body": WRITTEN}, ""),
        ('"body": false, "tag": 7, "keys": 8', {"body": "false", "tag": "7", "keys": ["8"]}, ""),
        ('"body": 1, "properties": {"n": 1, "gone": null}', {"properties": {"n": "1"}}, ""),
        ('"body": [], "properties": [], "delayMs": 1.0', {"body": "[]"}, ""),
        ('"body": "x", "messageId": "order-17"', {"messageId": "order-17"}, ""),
        ('"body": "x", "keys": ["my film"]', {}, "space"),
        ('"body": "x", "keys": [""]', {}, "empty"),
        ('"body": "x", "properties": {"WAYBILL_DEADLINE": "1"}', {}, "1970"),
        ('"body": "x", "bodyBase64": "eQ=="', {}, "bodyBase64"),
        ('"body": "x", "messageGroup": "m", "priority": "1"', {}, "priority"),
    ):
        line = f"{{{fields}}}"
        for body in (line, f'{{"messages": [{line}]}}'):
            answer = queue.sidecar.call(queue.messages, body.encode(), 400 if cause else 200)
            assert codes([answer]) == ["BAD_REQUEST" if cause else "OK"], line
        said = send_command(cluster, "q", "--json-lines", line=line, is_refused=bool(cause))
        assert cause in said and bool(said) == bool(cause), (line, said)
        for _ in range(0 if cause else 3):
            (job,) = queue.receive()
            assert job == job | stored, line
            queue.report("ack", job)
    for fields, code in (
        ({"messageId": "printed", "topic": "earlier"}, "BAD_REQUEST"),
        ({"messageId": ""}, "ILLEGAL_MESSAGE_ID"),
        ({"messageGroup": "m", "properties": {"__SHARDINGKEY": "m"}},
         "ILLEGAL_MESSAGE_PROPERTY_KEY"),
    ):
        job = {"body": "x", **fields}
        is_refused = "topic" not in fields  # only a line may be a printed message
        assert codes([queue.sidecar.call(queue.messages, job, 400)]) == [code]
        send_command(cluster, "q", "--json-lines", line=json.dumps(job), is_refused=is_refused)
    results = queue.send_list([{"body": "x", "messageId": " "}, {"body": "x"}])
    assert codes(results) == ["ILLEGAL_MESSAGE_ID", "OK"]
    send_command(cluster, "q", "--json-lines", line='{"body":1,"messageId":"l","delayMs":600000}')
    assert queue.status("l")["state"] == "scheduled"


def test_options_without_effect(cluster: Cluster) -> None:
    """No delay needs no type of topic, and an expiry that no group heeds is named."""
    job = {"body": "x", "delayMs": 0, "expireAfterMs": 600_000}
    for name, setting in (("ignores", ""), ("heeds", "--on-expiry drop")):
        queue = Queue(cluster, name, group=f"--topics {name} {setting}")
        if not setting:
            until("the warning", lambda q=queue: "warnings" in q.sidecar.call(q.messages, job))
        for said in (
            queue.sidecar.call(queue.messages, job),
            queue.send_list([job]),
            send_command(cluster, name, "--json-lines", line=json.dumps(job)),
            send_command(cluster, name, "--body=x", "--expire-after=10m"),
        ):
            assert ("--on-expiry" in str(said)) == (not setting), said
        queue.sidecar.call(queue.messages, job | {"delayMs": 600_000}, 400)


def test_any_report(cluster: Cluster) -> None:
    """Any progress is taken, and a checkpoint or result may be any JSON."""
    queue = Queue(cluster, "q", group="--results on")
    name = queue.send()
    (job,) = queue.receive()
    for said, shown in (
        ({"fraction": 1.5, "text": "文" * 90}, {"fraction": 1, "text": "文" * 85}),
        ({"fraction": "25%", "text": 7}, {"fraction": 0.25, "text": "7"}),
        (0.5, {"fraction": 0.5}),
        ({"done": 3}, {"text": '{"done": 3}'}),
        (("2/5",), {"fraction": 0.4}),
        (("1501/1500", "a\rb"), {"fraction": 1, "text": "a b"}),
        (("-1%", "-> audio"), {"fraction": 0, "text": "-> audio"}),
        (("0/0", "parts"), {"text": "0/0 parts"}),
    ):
        if isinstance(said, tuple):
            token = {"WAYBILL_DELIVERY": job["receiptHandle"]}
            run(WAYBILL, "job", "progress", *said, "--endpoint", queue.sidecar.address, env=token)
        else:
            queue.report("extend", job, progress=said)
        assert queue.status(name)["progress"] == shown
    queue.report("nack", job, delayMs=0, count=False, checkpoint={"part": 2})
    (job,) = queue.receive()
    assert json.loads(job["checkpoint"]) == {"part": 2}
    entry = {"receiptHandle": job["receiptHandle"], "result": [1, None]}
    assert queue.sidecar.call("leases/ack", {"entries": [entry]}) == {"results": [{}]}
    assert queue.status(name)["result"] == "[1, null]"


def test_sign_of_life(stack, folder) -> None:
    """At a new sidecar, the progress of a worker without a name renews lease and membership."""
    cluster = Cluster(stack, folder, clientGoneAfter=3000)
    queue = Queue(cluster, "q")
    name = queue.send()
    (job,) = queue.receive(invisibleMs=600_000)

    def is_member():
        group = waybill("group", "describe", "q", "--broker", cluster.brokers[0].address)
        return group["members"][worker]["isConnected"]

    worker = queue.status(name)["worker"]
    queue.sidecar.server.kill()
    # The broker would remember the receive for a minute.
    cluster.brokers[0].server.kill()
    cluster.brokers[0].server.start()
    until("the broker misses the worker", lambda: not is_member())
    queue.sidecar = cluster.add_sidecar()
    before = time.time() * 1000
    assert queue.report("extend", job, progress={})["invisibleUntil"] > before + 599_990
    until("it is a member", is_member)


def test_stall(cluster: Cluster) -> None:
    """A hung program is stopped, while one that reports through another sidecar goes on."""
    queue = Queue(cluster, "q", group="--stall-timeout 6s --retry-delays 1h --results on")
    other = cluster.add_sidecar().address
    busy = queue.send(
        f"until [ -e stopped ]; do {WAYBILL} job progress 0 --endpoint {other}; sleep 0.5; done"
    )
    work = ["--topic=q", "--group=q", "--concurrency=2", "--endpoint", queue.sidecar.address]
    with running(WAYBILL, "work", *work, "--", "sh", cwd=cluster.folder):
        until("the first job reports", lambda: "progress" in queue.status(busy))
        hung = queue.send("trap 'touch stopped' TERM; sleep 600")
        ended = queue.status(f"{busy}?waitMs=50000")
        assert (ended["state"], "error" in ended) == ("succeeded", False), ended
        stalled = queue.status(hung)
        assert stalled["state"] == "retrying" and stalled["error"].endswith("--stall-timeout")
