"""The commands through the libraries' endpoint alone, the permission MANAGE, and ceilings."""

import base64
import contextlib
import http.client
import json
from pathlib import Path
from typing import Any

import pytest
from caller import Caller, Cluster
from harness import servers
from harness.command import WAYBILL, attempt, run, waybill
from test_queues import FIRST_USE, JobQueue, Peers, put

FAR = "--cron 0_0_1_1_*"


class Shell:
    """Runs commands with variables. In a word, `_` stands for a space."""

    def __init__(self, **variables: str) -> None:
        self.env = {f"WAYBILL_{name.upper()}": value for name, value in variables.items()}

    def words(self, line: str) -> list[str]:
        return [word.replace("_", " ") for word in line.split()]

    def text(self, line: str) -> str:
        return run(WAYBILL, *self.words(line), env=self.env)

    def json(self, line: str) -> Any:
        return waybill(*self.words(line), env=self.env)

    def fails(self, line: str, code: int, text: str) -> str:
        done = attempt(WAYBILL, *self.words(line), env=self.env)
        assert (done.returncode, text in done.stderr) == (code, True), (line, done)
        return done.stdout


def team(name: str, *actions: str) -> dict[str, object]:
    own = [{"topic": f"{name}%*", "actions": ["PUB", "SUB", *actions]}, {"group": f"{name}%*"}]
    return {"accessKey": name, "secretKey": "s", "permissions": own}


def guarded(cluster: Cluster, authorizes: bool = True) -> Caller:
    """Starts a sidecar at which the team red has MANAGE, and blue has not."""
    admin = {"accessKey": "admin", "secretKey": "s", "superUser": True}
    file = cluster.folder / "users.yaml"
    file.write_text(json.dumps({"users": [admin, team("red", "MANAGE"), team("blue")]}))
    return cluster.add_sidecar(
        authenticationEnabled=True, authorizationEnabled=authorizes, usersFilePath=file
    )


def login(sidecar: Caller, user: str, **more: str) -> Shell:
    return Shell(endpoint=f"http://{sidecar.address}", access_key=user, secret_key="s", **more)


def basic(user: str) -> dict[str, Any]:
    return {"Authorization": "Basic " + base64.b64encode(f"{user}:s".encode()).decode()}


@pytest.fixture
def peers(stack: contextlib.ExitStack, folder: Path) -> Peers:
    return Peers(stack, folder, autoCreateTopicEnable=False, autoCreateSubscriptionGroup=False)


def test_every_command_prints_what_it_prints_at_the_brokers(peers: Peers) -> None:
    sidecar = peers.add_sidecar(queueManagementEnabled=True)
    shell, direct = Shell(endpoint=sidecar.address), Shell(cluster=peers.brokers[0].address)
    assert shell.text("queue create q --retries 0") == "job queue q created on 3 brokers\n"
    for number in range(9):
        shell.text(f"job send --queue q --body x --key k{number} --property n={number}")
    shell.text("job send --queue q --body x --key later --delay 1h")
    for _ in range(3):
        (job,) = sidecar.call("topics/q/groups/q/receive", {})["messages"]
        sidecar.call(f"leases/{job['receiptHandle']}/nack", {"retry": False, "error": "boom"})
    create = f"schedule create q --queue q {FAR} --tag t --tenant a --retries 2 --property a=b"
    assert shell.json(create)["result"] == "created"
    shell.fails(create.replace("--tag t", "--tag u"), 1, "exists")
    assert shell.json("schedule update q --queue q --body 7")["result"] == "updated"
    assert shell.json("schedule pause q --queue q")["result"] == "paused"
    assert shell.json("queue update q --rate-limit 5/m")["result"] == "updated"
    assert shell.json("queue pause q")["result"] == "paused"
    for line in [
        "queue create q",
        "queue update q --rate-limit 5/m",
        "queue pause q",
        "queue list",
        "queue describe q",
        "queue delete q --dry-run",
        "job list --queue q",
        "job redrive --queue q --all --dry-run",
        "schedule list --queue q",
        "schedule describe q --queue q",
        "schedule pause q --queue q",
    ]:
        assert shell.text(line) == direct.text(line), line
        assert shell.json(line) == direct.json(line), line
    failed = "job list --queue q --state failed --error boom"
    assert shell.text(failed) == direct.text(failed)
    page = direct.json(failed)
    for job in page["jobs"]:
        del job["position"]  # Only a broker tells it.
    assert shell.json(failed) == page and len(page["jobs"]) == 3
    for line, code, text in [
        ("queue describe none", 1, "the job queue none does not exist"),
        ("job list --queue none", 1, "the job queue none does not exist"),
        ("queue create q --retries 1", 1, "keeps its settings"),
        ("queue create r --ordered --tenant-rate-limit 1/s", 2, "no limits for tenants"),
        ("schedule run none --queue q", 1, "waybill schedule list"),
        ("job retry --queue q --key later", 1, "no such job"),
    ]:
        shell.fails(line, code, text)
        direct.fails(line, code, text)
    top = shell.json("top")
    assert top["groups"]["q"]["lag"] == 6 and len(top["brokers"]) == 3
    assert shell.json("job redrive --queue q --max 1")["jobs"] == 1
    assert shell.json("job redrive --queue q --all")["jobs"] == 2
    assert shell.json("job redrive --queue q --max 1")["jobs"] == 0
    assert shell.json("job run --queue q --key later")["jobs"] == 1
    assert len(shell.json("job cancel --queue q --key later")["cancelled"]) == 1
    assert shell.json("job cancel --queue q --sql n>=7")["jobs"] == 2
    assert shell.json("schedule run q --queue q")["result"] == "sent"
    assert shell.json("schedule delete q --queue q")["result"] == "deleted"
    assert shell.json("queue resume q")["result"] == "resumed"
    assert shell.json("queue move q --home broker-1 --wait")["home"] == "broker-1"
    assert shell.json("queue delete q")["counts"]["waiting"] == 8
    assert direct.json("queue list") == []


def test_a_silent_broker_is_named(peers: Peers) -> None:
    sidecar = peers.add_sidecar(queueManagementEnabled=True)
    shell = Shell(endpoint=sidecar.address)
    shell.text("queue create q")
    peers.brokers[2].server.kill()
    assert "q " in shell.fails("queue list", 69, "lacks")
    assert "job queue q" in shell.fails("queue describe q", 69, "lacks")
    refusal = attempt(WAYBILL, "queue", "delete", "q", env=shell.env)
    assert (refusal.returncode, refusal.stderr.count("not available")) == (69, 1)
    assert shell.json("queue pause q")["queue"]["paused"]


def test_a_list_has_pages_and_a_description_has_workers(peers: Peers) -> None:
    sidecar = peers.sidecar
    for name in ["a", "b", "c", "shop%d"]:
        Shell(cluster=peers.brokers[0].address).text(f"queue create {name} --concurrency-limit 1")
    first = sidecar.call("queues?max=2")
    rest = sidecar.call(f"queues?max=2&cursor={first['next']}")
    names = [queue["name"] for queue in first["queues"] + rest["queues"]]
    assert names == ["a", "b", "c", "shop%d"] and "next" not in rest
    (own,) = sidecar.call("queues", None, 200, **{"x-mq-namespace": "shop"})["queues"]
    assert own["name"] == "d"
    sidecar.call("topics/a/messages/batch", {"messages": [{"body": "x"}] * 2})
    assert sidecar.call("topics/a/groups/a/receive", {"worker": "w"})["messages"]
    queue = sidecar.call("queues/a?include=workers,reasons")
    assert [(worker["id"], worker["running"]) for worker in queue["workers"]] == [("w@http", 1)]
    assert [reason["count"] for reason in queue["reasons"]] == [1]


def test_no_caller_manages_a_queue_by_default(peers: Peers) -> None:
    direct = Shell(cluster=peers.brokers[0].address)
    direct.text("queue create blue%q")
    unchecked = guarded(peers, authorizes=False)
    for line in ["create r", "update blue%q --retries 1", "pause blue%q", "delete blue%q"]:
        Shell(endpoint=peers.sidecar.address).fails(f"queue {line}", 1, "queueManagementEnabled")
        login(unchecked, "blue").fails(f"queue {line}", 1, "MANAGE")
    assert [queue["paused"] for queue in direct.json("queue list")] == [False]
    login(unchecked, "red").text("queue create red%q")
    login(unchecked, "admin").text("queue delete blue%q")


def test_a_team_manages_and_sees_only_its_own_queues(peers: Peers) -> None:
    sidecar = guarded(peers)
    admin, red = login(sidecar, "admin"), login(sidecar, "red", namespace="red")
    for name in ["videos", "blue%videos"]:
        admin.text(f"queue create {name}")
        admin.text(f"job send --queue {name} --body x")
    work = ["create Q --max-unfinished 9", "update Q --retries 9", "pause Q", "resume Q"]
    for line in work:
        assert red.json(f"queue {line}".replace("Q", "videos"))["queue"]["name"] == "red%videos"
    for line in [*work, "delete Q"]:
        red.fails(f"queue {line}".replace("Q", "blue%videos"), 1, "may not")
        login(sidecar, "blue").fails(f"queue {line}".replace("Q", "blue%videos"), 1, "MANAGE")
    red.fails("queue update videos --max-unfinished 10", 1, "no ceiling")
    red.fails("queue move videos", 1, "superUser")
    red.fails("queue create other --home broker-0", 1, "superUser")
    red.text("job send --queue videos --body x")
    assert red.json("job list --queue videos")["counts"]["waiting"] == 1
    assert red.json(f"schedule create videos --queue videos {FAR}")["queue"] == "red%videos"
    for shell in [login(sidecar, "red"), login(sidecar, "admin", namespace="red")]:
        assert [queue["name"] for queue in shell.json("queue list")] == ["red%videos"]
        assert list(shell.json("top")["groups"]) == ["red%videos"]
    assert "blue" not in json.dumps(sidecar.call("overview", **basic("red")))
    red.text("queue delete videos")
    assert [queue["name"] for queue in admin.json("queue list")] == ["blue%videos", "videos"]
    for user, status in [("red", 200), ("blue", 404)]:
        headers = basic(user) | {"x-mq-namespace": user}
        with contextlib.closing(http.client.HTTPConnection(sidecar.address)) as link:
            link.request("PUT", "/v1/queues/by-code", "{}", headers)
            assert link.getresponse().status == status


def test_no_bound_lifts_a_ceiling(stack: contextlib.ExitStack, folder: Path) -> None:
    ceilings: dict[str, Any] = {"topicUnfinishedCeiling": 3, "ceilingExemptions": "big*"}
    cluster = Cluster(stack, folder, **ceilings, **FIRST_USE)
    direct = Shell(cluster=cluster.brokers[0].address)
    for name, bound, room in [("high", 100, 3), ("none", 0, 3), ("low", 2, 2), ("big-1", 5, 5)]:
        queue = JobQueue(cluster, name, maxUnfinished=bound)
        for _ in range(room):
            queue.send()
        error = cluster.sidecar.call(queue.messages, {"body": "x"}, 503)["error"]
        is_ceiling = room != bound
        assert ("topicUnfinishedCeiling" in error["message"]) == is_ceiling
        assert ("ceiling of 3" in str(put(cluster.sidecar, name))) == is_ceiling
    assert direct.json("queue describe high")["ceilings"] == {"maxUnfinished": 3}
    # The operator writes a JobQueue's bound with this request.
    direct.fails("queue update low --max-unfinished 100", 0, "ceiling of 3")
    cluster.sidecar.call("topics/low/messages", {"body": "x"})
    cluster.sidecar.call("topics/low/messages", {"body": "x"}, 503)


def test_a_ceiling_counts_only_if_every_broker_has_it(
    stack: contextlib.ExitStack, folder: Path
) -> None:
    cluster = Cluster(stack, folder, topicUnfinishedCeiling=20, topicUnfinishedBytesCeiling=4000)
    other = servers.broker(folder / "other", brokerName="other", topicUnfinishedBytesCeiling=9000)
    cluster.brokers.append(Caller(stack, other))
    sidecar = guarded(cluster)
    login(sidecar, "admin").text("queue create red%q --max-unfinished 10 --max-unfinished-bytes 99")
    red = login(sidecar, "red", namespace="red")
    red.fails("queue update q --max-unfinished 1000", 1, "no ceiling")
    red.fails("queue update q --max-unfinished-bytes 50000", 0, "ceiling of 9000")
    assert red.json("queue describe q")["ceilings"] == {"maxUnfinishedBytes": 9000}
    assert "ceiling" not in attempt(WAYBILL, "queue", "pause", "q", env=red.env).stderr


def test_the_status_of_a_stopped_job_has_its_start(peers: Peers) -> None:
    shell = Shell(endpoint=peers.sidecar.address)
    Shell(cluster=peers.brokers[0].address).text("queue create q --retries 0")
    for key, options in [("cancelled", ""), ("late", "--job-timeout 1s"), ("celery", "")]:
        shell.text(f"job send --queue q --body x --key {key} {options}")
        (job,) = peers.sidecar.call("topics/q/groups/q/receive", {})["messages"]
        if key == "cancelled":
            assert "was leased" in shell.text("job cancel --queue q --key cancelled")
        if key == "celery":
            failure = {"retry": False, "error": "boom", "result": '"recorded by Celery"'}
            peers.sidecar.call(f"leases/{job['receiptHandle']}/nack", failure)
        text = shell.fails(f"job status --queue q --key {key} --wait", 3, "")
        assert "  started " in text and "  result " not in text, text
    assert "reported this failure to Celery" in text


def test_a_change_of_a_queues_group_has_a_version(peers: Peers) -> None:
    direct = Shell(cluster=peers.brokers[0].address)
    direct.text("queue create q")
    direct.text("group pause q")
    lines = peers.brokers[0].server.log.read_text().splitlines()
    assert any("group pause" in line and "settingsVersion=" in line for line in lines), lines
