"""Counts, lists and changes of many jobs, over HTTP and by command."""

import json
import subprocess
from typing import Any

import pytest
from caller import Cluster, Queue
from harness import LIMIT_S
from harness.command import WAYBILL

HOUR_MS = 3_600_000


def counts(queue: Queue) -> dict[str, int]:
    answer = queue.sidecar.call(f"{queue.group}/counts")
    assert list(answer) == ["counts"]
    return {state: count for state, count in answer["counts"].items() if count}


def listed(queue: Queue, query: str, cursor: str = "") -> list[str]:
    """Returns the ids on all pages."""
    page = queue.sidecar.call(f"{queue.group}/jobs?state={query}{cursor and '&cursor='}{cursor}")
    rest = listed(queue, query, page["next"]) if "next" in page else []
    return [job["messageId"] for job in page["jobs"]] + rest


def act(queue: Queue, verb: str, status: int = 200, **fields: object) -> Any:
    return queue.sidecar.call(f"{queue.group}/{verb}", fields, status)


def command(cluster: Cluster, line: str, code: int = 0) -> Any:
    brokers = ",".join(broker.address for broker in cluster.brokers)
    words = [WAYBILL, "job", *line.split(), "--queue=q", "--output=json", "--cluster", brokers]
    done = subprocess.run(words, capture_output=True, timeout=LIMIT_S, check=False)
    assert done.returncode == code, done.stderr
    return json.loads(done.stdout or done.stderr)


@pytest.mark.parametrize(("brokers", "results"), [(1, "off"), (3, "on")])
def test_each_state_is_counted_listed_and_acted_on(stack, folder, brokers, results):
    cluster = Cluster(stack, folder, brokers)
    settings = f"--results {results} --fairness-key tenant --expire-after 9h"
    queue = Queue(cluster, "q", "--type mixed", settings)
    outcomes = {
        "succeeded": ("ack", {}),
        "failed": ("nack", {"retry": False}),
        "retrying": ("nack", {"delayMs": HOUR_MS}),
        "running": ("extend", {"invisibleMs": HOUR_MS}),
    }
    options = {"expired": {"expireAt": 1_600_000_000_000}, "scheduled": {"delayMs": HOUR_MS}}
    states = ["expired", *outcomes, "scheduled", "cancelled", "waiting"]
    for state in states:
        for tenant in "abc":
            name = f"{state}-{tenant}"
            extra = {"properties": {"tenant": tenant}, **options.get(state, {})}
            queue.send(messageId=name, keys=[f"key-{name}"], tag=f"do-{tenant}", **extra)
            if state in outcomes:
                verb, fields = outcomes[state]
                error = {"error": f"the {tenant}Error"} if verb == "nack" else {}
                queue.report(verb, queue.receive()[0], **fields, **error)
            elif state == "cancelled":
                assert act(queue, "cancel", id=name) == {"jobs": 1, "examples": [name]}
            elif state == "expired":
                assert not queue.receive(waitMs=0)
                assert queue.status(f"{name}?waitMs=20000")["state"] == state
    if results == "off":
        states.remove("succeeded")
    assert counts(queue) == dict.fromkeys(states, 3)
    for state in states:
        assert sorted(listed(queue, f"{state}&max=2")) == [f"{state}-{it}" for it in "abc"]
        assert listed(queue, f"{state}&tenant=b") == [f"{state}-b"]
        assert listed(queue, f"{state}&key=key-{state}-c") == [f"{state}-c"]
        (job,) = queue.sidecar.call(f"{queue.group}/jobs?state={state}&tag=do-a")["jobs"]
        assert job["tag"] == queue.status(f"{state}-a")["tag"] == "do-a"
        assert not listed(queue, f"{state}&tag={state}")
    for verb, jobs in {"retry": 1, "run": 1, "redrive": 2, "cancel": 4}.items():
        assert act(queue, verb, tag="do-b", dryRun=True)["jobs"] == jobs
        assert command(cluster, f"{verb} --tag do-b --dry-run")["jobs"] == jobs
    assert listed(queue, "failed&error=aError") == ["failed-a"]

    assert act(queue, "cancel", all=True, dryRun=True)["jobs"] == 12
    assert act(queue, "retry", error="aError")["examples"] == ["retrying-a"]
    assert act(queue, "cancel", error="bError")["examples"] == ["retrying-b"]
    assert act(queue, "run", key="key-scheduled-a")["examples"] == ["scheduled-a"]
    assert act(queue, "cancel", state="scheduled", tenant="b")["examples"] == ["scheduled-b"]
    assert act(queue, "redrive", error="aError")["examples"] == ["failed-a"]
    assert act(queue, "redrive", id="failed-a")["jobs"] == 0
    assert command(cluster, "redrive --key key-failed-b")["examples"] == ["failed-b"]
    assert command(cluster, "redrive --state expired --tenant c")["examples"] == ["expired-c"]
    assert command(cluster, "retry --id retrying-c")["jobs"] == 1
    assert command(cluster, "run --all")["examples"] == ["scheduled-c"]
    command(cluster, "run --id waiting-a", 1)
    after = {"scheduled": 0, "retrying": 0, "failed": 1, "expired": 2, "waiting": 10}
    assert after.items() <= command(cluster, "list")["counts"].items()
    waiting = [job["messageId"] for job in command(cluster, "list --state waiting")["jobs"]]
    assert sorted(waiting) == sorted(queue.receive()[0]["messageId"] for _ in range(10))


def test_pages_stay_stable_and_name_a_broker_that_is_down(stack, folder):
    cluster = Cluster(stack, folder, 3)
    queue = Queue(cluster, "q", "--queues 2")
    sent = [it["messageId"] for _ in range(12) for it in queue.send_list([{"body": "x"}] * 40)]
    first = queue.sidecar.call(f"{queue.group}/jobs?state=waiting&max=200")
    times, ids = ([job[name] for job in first["jobs"]] for name in ("storedAt", "messageId"))
    assert len(ids) == 200 and times == sorted(times)
    assert len({job["broker"] for job in first["jobs"]}) == 3
    for gone in (ids[0], ids[-1], sent.pop()):
        act(queue, "cancel", id=gone)
    sent.append(queue.send())
    queue.sidecar = cluster.add_sidecar()
    assert sorted(ids + listed(queue, "waiting&max=33", first["next"])) == sorted(sent)
    queue.sidecar.call(f"{queue.group}/jobs?state=failed&cursor={first['next']}", status=400)

    down = cluster.brokers[1]
    down.server.kill()
    calls = [("counts", None), ("jobs?state=waiting", None), ("cancel", {"all": True})]
    for path, body in calls:
        answer = queue.sidecar.call(f"{queue.group}/{path}", body)
        assert answer["unavailable"][0]["broker"] in ("broker-1", down.address)
    assert 0 < answer["jobs"] < len(sent) - 2
    assert len(command(cluster, "list", 69)["unavailable"]) == 1
    down.server.start()
    assert command(cluster, "cancel --state waiting")["jobs"] + answer["jobs"] == len(sent) - 2


def test_the_topics_of_a_group_stay_apart(cluster):
    queue, other = Queue(cluster, "q", group="--results on"), Queue(cluster, "other")
    other.group = "topics/other/groups/q"
    for each in (queue, other, other):
        each.send(), each.send()
        each.finish(1)
        each.report("nack", each.receive()[0], retry=False)
    assert counts(queue) == {"succeeded": 1, "failed": 1}
    assert len(listed(queue, "failed")) == act(queue, "redrive", all=True)["jobs"] == 1
    assert counts(other) == {"succeeded": 2, "failed": 2}


def test_only_a_clear_selection_changes_jobs(cluster):
    queue = Queue(cluster, "q", "--type mixed")
    queue.send(delayMs=HOUR_MS)
    unclear = [{}, {"all": False}, {"error": ""}, {"all": True, "key": "k"}, {"tenant": "a"}]
    for fields in (*unclear, {"tag": " "}, {"state": "failed"}, {"all": True, "cursor": "x"}):
        act(queue, "cancel", 400, **fields)
    for query in ("", "state=finished", "state=waiting&max=201"):
        queue.sidecar.call(f"{queue.group}/jobs?{query}", status=400)
    queue.sidecar.call("topics/q/groups/none/counts", status=404)
    sent = queue.sidecar.call(queue.messages, {"body": "x", "delayMs": HOUR_MS})
    queue.sidecar.call(f"{queue.messages}/recall", {"recallHandle": sent["recallHandle"]})
    assert act(queue, "run", all=True)["jobs"] == 1
    cluster.brokers[0].server.kill()
    cluster.brokers[0].server.start()
    queue.sidecar = cluster.add_sidecar()
    assert counts(queue) == {"waiting": 1}


@pytest.mark.soak
def test_a_search_and_a_change_go_on_past_their_bounds(cluster):
    queue = Queue(cluster, "q", group="--fairness-key tenant --results on")
    for _ in range(20):
        queue.send_list([{"body": "x"}] * 4000)
    last = queue.send(properties={"tenant": "rare"})
    assert not queue.sidecar.call(f"{queue.group}/jobs?state=waiting&tenant=rare")["jobs"]
    assert listed(queue, "waiting&tenant=rare") == [last]
    first = act(queue, "cancel", all=True)
    assert first["jobs"] + act(queue, "cancel", all=True, cursor=first["next"])["jobs"] == 80_001
    assert counts(queue) == {"cancelled": 80_001}
