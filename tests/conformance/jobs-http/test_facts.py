"""The facts in responses that spare a library a second request."""

import pytest
from caller import Queue, codes
from harness.waiting import until


def test_a_repeat_has_the_tag_of_the_first_job(cluster):
    sidecar = cluster.sidecar
    cluster.admin("queue create q")
    firsts = [{"messageId": "a", "once": True}, {"uniqueKey": "k"}]
    sends = [fields | {"body": "x", "tag": tag} for tag in ("one", "other") for fields in firsts]
    for expected in ([None, None, "one", "one"], ["one"] * 4):
        results = sidecar.call("topics/q/messages/batch", {"messages": sends})["results"]
        assert [result.get("tag") for result in results] == expected


def test_on_request_only_the_malformed_entries_of_a_batch_fail(cluster):
    queue = Queue(cluster, "q")
    sound = {"body": "x"}
    messages = [{"bdoy": "x"}, sound, sound | {"delayMs": 1, "deliverAt": 1}, 7, sound]
    path = f"{queue.messages}/batch"
    queue.sidecar.call(path, {"messages": messages}, 400)
    results = queue.sidecar.call(path, {"messages": messages, "partial": True})["results"]
    assert codes(results) == ["BAD_REQUEST", "OK", "BAD_REQUEST", "BAD_REQUEST", "OK"]
    assert results[0]["error"]["status"] == 400 and "`bdoy`" in results[0]["error"]["message"]

    first, second = ({"receiptHandle": queue.receive()[0]["receiptHandle"]} for _ in range(2))
    entries = [first | {"delayMs": -1}, {}, first | {"unknown": True, "count": False}, second]
    queue.sidecar.call("leases/nack", {"entries": entries}, 400)
    results = queue.sidecar.call("leases/nack", {"entries": entries, "partial": True})["results"]
    assert codes(results) == ["BAD_REQUEST"] * 3 + ["OK"]


@pytest.mark.parametrize("reason", ["cancelled", "timeout", "lost"])
def test_a_late_report_gets_the_reason_of_the_stop(cluster, reason):
    queue = Queue(cluster, "q", group="--stall-timeout 1s" if reason == "timeout" else "")
    name = queue.send()
    (job,) = queue.receive()
    if reason == "cancelled":
        queue.sidecar.call(f"{queue.group}/jobs/{name}/cancel", {})
    elif reason == "lost":
        queue.report("extend", job, invisibleMs=1)
        assert queue.receive()
    else:
        until("the stall", lambda: queue.status(name)["state"] != "running")
    error = queue.report("extend", job, 409, checkpoint="1")["error"]
    entry = {"receiptHandle": job["receiptHandle"], "checkpoint": "1"}
    assert queue.sidecar.call("leases/extend", {"entries": [entry]})["results"] == [
        {"error": error}
    ]
    assert (error["status"], error["reason"]) == (409, reason)
