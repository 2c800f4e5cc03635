"""Job queues, and sends with `once`."""

import contextlib
import http.client
import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from caller import Caller, Cluster, Queue, codes
from harness import LIMIT_S, ports, servers
from harness.command import WAYBILL, attempt, waybill
from harness.waiting import until

DAY_MS = 86_400_000
FIRST_USE: dict[str, Any] = {"autoCreateTopicEnable": True, "autoCreateSubscriptionGroup": True}
DEFAULTS = {
    "ordered": False,
    "retries": 5,
    "retryDelayMs": 5000,
    "maxRetryDelayMs": 3_600_000,
}


def put(
    sidecar: Caller,
    name: str,
    status: int = 200,
    namespace: str = "",
    method: str = "PUT",
    **settings: Any,
) -> Any:
    headers = {"x-mq-namespace": namespace}

    def call() -> tuple[int, Any] | None:
        link = http.client.HTTPConnection(sidecar.address, timeout=LIMIT_S)
        with contextlib.closing(link):
            link.request(method, f"/v1/queues/{name}", json.dumps(settings), headers)
            response = link.getresponse()
            answer = json.load(response)
        # Brokers that have just started may have yet to reach each other, and a library repeats.
        is_early = status == 200 and response.status == 503 and "consent" in str(answer)
        return None if is_early else (response.status, answer)

    actual, answer = until("the brokers agree on a home", call)
    assert actual == status, answer
    return answer.get("error", answer)


def command(broker: Caller, line: str) -> Any:
    return waybill(*line.split(), "--broker", broker.address)


def refusal(broker: Caller, line: str) -> str:
    done = attempt(WAYBILL, *line.split(), "--broker", broker.address)
    assert done.returncode != 0, done.stdout
    return done.stderr


def once(name: str, **fields: object) -> dict[str, object]:
    return {"body": name, "messageId": name, "once": True, **fields}


def repeats(results: Any) -> list[str | None]:
    """Returns for each entry the id that it repeats."""
    assert set(codes(results)) == {"OK"}, results
    return [result["messageId"] if result.get("repeat") else None for result in results]


class JobQueue(Queue):
    """A job queue that a call has created."""

    def __init__(self, cluster: Cluster, name: str, **settings: Any) -> None:
        self.sidecar, self.name = cluster.sidecar, name
        self.messages, self.group = f"topics/{name}/messages", f"topics/{name}/groups/{name}"
        assert put(self.sidecar, name, **settings)["created"]

    def counts(self) -> dict[str, int]:
        counts = self.sidecar.call(f"queues/{self.name}")["counts"]
        return {state: count for state, count in counts.items() if count}


class Peers(Cluster):
    """Three brokers that know each other."""

    def __init__(self, stack: contextlib.ExitStack, folder: Path, **settings: Any) -> None:
        self.stack, self.folder, self.sidecars = stack, folder, 0
        addresses = {f"broker-{number}": ports.address() for number in range(3)}
        settings["clusterBrokers"] = ";".join(addresses.values())
        self.brokers = [
            Caller(stack, servers.broker(folder / name, address, brokerName=name, **settings))
            for name, address in addresses.items()
        ]
        self.sidecar = self.add_sidecar()


@pytest.fixture
def cluster(stack: contextlib.ExitStack, folder: Path) -> Cluster:
    return Cluster(stack, folder, **FIRST_USE)


def test_settings(cluster: Cluster) -> None:
    """A call does not change stated settings, and names the command that does."""
    sidecar, (broker,) = cluster.sidecar, cluster.brokers
    assert sidecar.call("queues/q", status=404)["error"]["code"] == "QUEUE_NOT_FOUND"
    made = put(sidecar, "q", retries=5, rateLimit=None)
    expected = {"name": "q", "created": True, "paused": False, "apiLevel": 2, "settings": DEFAULTS}
    assert made == expected
    wanted = {
        "retries": 0, "retryDelayMs": 0, "maxRetryDelayMs": 1500, "jobTimeoutMs": 6e4,
        "stallTimeoutMs": 9000, "expireAfterMs": DAY_MS, "keepFailedMs": 400 * DAY_MS,
        "concurrencyLimit": 7, "rateLimit": "10/s",
        "tenantConcurrencyLimit": 2, "tenantRateLimit": "30/m",
    }
    again = put(sidecar, "q", **wanted)
    assert (again["created"], again["settings"]) == (False, DEFAULTS)
    assert again["differences"][0] == {"setting": "retries", "requested": 0, "actual": 5}
    assert again["command"] in again["warnings"][0]
    command(broker, again["command"].removeprefix("waybill "))
    updated = made | {"created": False, "settings": DEFAULTS | wanted}
    assert put(sidecar, "q", **wanted | {"rateLimit": 10}) == updated
    fixed = put(sidecar, "q", ordered=True)
    assert "creation" in fixed["warnings"][0] and "command" not in fixed
    assert put(sidecar, "q", namespace="team") == made
    for wrong, word in (
        ({"retrys": 1}, "`retries`"),
        ({"retries": -1}, "retries"),
        ({"rateLimit": "1/d"}, "30/m"),
        ({"retryDelayMs": 2, "maxRetryDelayMs": 1}, "delay"),
        ({"ordered": True, "tenantRateLimit": 1}, "ordered"),
    ):
        assert word in put(sidecar, "new", 400, **wrong)["message"]
    for name in ("%25DLQ%25q", "a.b", "x" * 120, "TBW102"):
        assert put(sidecar, name, 400)["code"] == "ILLEGAL_TOPIC"
    assert [queue["name"] for queue in command(broker, "queue list")] == ["q", "team%q"]


def test_names_in_use(cluster: Cluster) -> None:
    """A plain topic or group stays as it is, and half a queue is completed."""
    sidecar, (broker,) = cluster.sidecar, cluster.brokers
    for kind, options in (("topic", ""), ("group", "--slots 1")):
        command(broker, f"{kind} create {kind} {options}")
        assert f"plain {kind}" in put(sidecar, kind, 409)["message"]
        assert f"plain {kind}" in refusal(broker, f"queue delete {kind}")
    refused = sidecar.call("topics/topic/messages", {"body": "x", "uniqueKey": "k"}, 400)
    assert "not a job queue" in refused["error"]["message"]
    sidecar.call("topics/topic/messages", {"body": "x", "delayMs": 2 * DAY_MS}, 400)

    # A worker that comes first leaves a group, and the settings of a plain topic in the caches.
    sidecar.call("topics/q/groups/q/receive", {"waitMs": 0})
    queue = JobQueue(cluster, "q", retries=1)
    queue.send("urgent", priority=9)
    assert queue.finish(1) == ["urgent"]
    command(broker, "topic delete q")
    sidecar.call(queue.messages, {"body": "x"}, 404)
    assert put(sidecar, "q")["settings"]["retries"] == 1
    queue.send("kept")
    command(broker, "group delete q")
    sidecar.call(f"{queue.group}/receive", {"waitMs": 0}, 404)
    assert put(sidecar, "q")["settings"] == DEFAULTS
    assert queue.finish(1) == ["kept"]


def test_missing_queue(cluster: Cluster) -> None:
    """Clients that outlast their queue learn of its deletion."""
    queue = JobQueue(cluster, "q")
    queue.send()
    queue.finish(1)
    cluster.admin("queue delete q")
    queue.sidecar.call(queue.messages, {"body": "x"}, 404)
    queue.sidecar.call(f"{queue.group}/receive", {"waitMs": 0}, 404)
    again = JobQueue(cluster, "q")
    again.send("again")
    assert again.finish(1) == ["again"]


def test_a_first_send_makes_a_job_queue(cluster: Cluster) -> None:
    call = cluster.sidecar.call
    job = {"body": "x", "uniqueKey": "k", "priority": 9}
    assert repeats([call("topics/one/messages", job) for _ in range(2)])[1]
    assert repeats(call("topics/many/messages/batch", {"messages": [job, job]})["results"])[1]
    assert call("topics/one") == call("topics/many") == {"jobQueue": True}
    assert put(cluster.sidecar, "one", retries=1)["settings"]["retries"] == 1

    call("topics/keyed/messages", {"body": "x", "messageGroup": "a"}, 404)
    cluster.admin("group create taken --slots 1")
    call("topics/taken/messages", {"body": "x"}, 409)
    for name in ("keyed", "taken"):
        call(f"topics/{name}", status=404)
    cluster.admin("topic create taken")
    call("topics/taken/messages", {"body": "x"})


def test_no_other_group_and_no_filter_takes_jobs(cluster: Cluster) -> None:
    queue = JobQueue(cluster, "q")
    queue.send("kept", tag="encode")
    queue.sidecar.call("topics/q/groups/typo/receive", {"waitMs": 0}, 404)
    assert "typo" not in str(command(cluster.brokers[0], "group list"))
    queue.sidecar.call(f"{queue.group}/receive", {"waitMs": 0, "filter": "resize"}, 400)
    assert queue.finish(1) == ["kept"]


def test_every_option(cluster: Cluster) -> None:
    """No option of a job needs a switch."""
    queue = JobQueue(cluster, "q", retries=0)
    year = {"delayMs": 365 * DAY_MS, "priority": 1}
    results = queue.send_list([
        {"body": "low", "priority": 4},
        {"body": "usual", "uniqueKey": "k"},
        {"body": "high", "priority": 6},
        {"body": "late", "priority": 9, "expireAt": 10**12},
        {"body": "next year", **year},
        {"body": "too far", "delayMs": 367 * DAY_MS},
    ])
    assert codes(results) == ["OK"] * 5 + ["ILLEGAL_DELIVERY_TIME"]
    assert "warnings" not in str(results)
    assert queue.status(queue.send(**year))["state"] == "scheduled"
    first = queue.sidecar.call(f"{queue.group}/keys/k")["messageId"]
    assert queue.send(uniqueKey="k") == first == results[1]["messageId"]
    assert queue.finish(3) == ["high", "usual", "low"]
    second = queue.send(uniqueKey="k")
    queue.report("ack", queue.receive()[0], result="done")
    assert second != first and queue.status(second)["result"] == "done"

    queue.send_list([{"body": "x", "tenant": tenant} for tenant in ["noisy"] * 20 + ["quiet"]])
    jobs = [queue.receive(worker=worker)[0] for worker in "ab"]
    assert {job["properties"]["tenant"] for job in jobs} == {"noisy", "quiet"}
    queue.report("nack", jobs[0], retry=False)
    ended = {"succeeded": 4, "failed": 1, "expired": 1}
    assert queue.counts() == {"scheduled": 2, "waiting": 19, "running": 1} | ended


def test_ordered(cluster: Cluster) -> None:
    """A batch keeps the order of a message group, whichever of its jobs have once."""
    queue = JobQueue(cluster, "q", ordered=True)
    jobs = [once(name, messageGroup="m", once=name in "13") for name in "12314"]
    assert repeats(queue.send_list(jobs)) == [None, None, None, "1", None]
    (job,) = queue.receive(max=5)
    assert job["body"] == "1" and not queue.receive(waitMs=0)
    queue.report("ack", job)
    assert queue.finish(3) == ["2", "3", "4"]
    queue.sidecar.call(queue.messages, {"body": "x", "priority": 1}, 400)


def test_once(cluster: Cluster) -> None:
    """An id counts in every state of its job, and only in its own topic."""
    queue = JobQueue(cluster, "q")
    queue.send(messageId="done", uniqueKey="k")
    queue.finish(1)
    for name in ("later", "cancelled"):
        queue.send(messageId=name, delayMs=7 * DAY_MS)
    queue.sidecar.call(f"{queue.group}/jobs/cancelled/cancel", b"")
    jobs, expected = zip(
        (once("done", uniqueKey="k"), "done"),
        (once("later", delayMs=7 * DAY_MS), "later"),
        (once("cancelled"), "cancelled"),
        (once("a", uniqueKey="k"), None),
        (once("b", uniqueKey="k"), "a"),
        (once("a", uniqueKey="other"), "a"),
        (once("c", uniqueKey="other"), None),
        strict=True,
    )
    assert repeats(queue.send_list(list(jobs))) == list(expected)
    assert queue.finish(2) == ["a", "c"] and not queue.receive(waitMs=0)
    queue.sidecar.call(queue.messages, {"body": "x", "once": True}, 400)
    cluster.admin("topic create plain")
    plain = "topics/plain/messages/raw?messageId=a&once=true"
    assert repeats([queue.sidecar.call(plain, b"x") for _ in range(2)]) == [None, "a"]


def test_a_batch_is_one_request(cluster: Cluster) -> None:
    """Own ids, tenants, unique keys and once do not split a batch."""
    queue, broker = JobQueue(cluster, "q"), cluster.brokers[0].server

    def sends() -> float:
        """Counts SEND_MESSAGE_V2, SEND_BATCH_MESSAGE and SEND_ONCE."""
        series = 'waybill_broker_requests_total{{request_code="{}"'
        return sum(broker.metric(series.format(code)) for code in (310, 320, 200965))

    for number, is_once in enumerate((False, True), 1):
        names = [f"{number}-{index}" for index in range(200)]
        jobs = [once(it, once=is_once, tenant=it) for it in names]
        jobs[7]["uniqueKey"] = names[7]
        assert repeats(queue.send_list(jobs)) == [None] * 200
        assert sends() == number


def test_commands(stack: contextlib.ExitStack, folder: Path) -> None:
    """Without creation on first use, a call names the command, and only completes its work."""
    cluster = Cluster(stack, folder, brokers=2)
    sidecar, (first, second) = cluster.sidecar, cluster.brokers
    line = put(sidecar, "q", 404, retries=2)["message"].split("`")[1].removeprefix("waybill ")
    assert [command(first, line)["result"] for _ in range(2)] == ["created", "exists already"]
    assert "queue update q --retries 3" in refusal(first, "queue create q --retries 3")
    assert "creation" in refusal(first, "queue update q --ordered")
    assert "clusterBrokers" in put(sidecar, "q")["warnings"][0]
    assert "clusterBrokers" in sidecar.call("topics/q/messages", once("a"), 503)["error"]["message"]
    assert command(second, "queue describe q")["settings"]["retries"] == 2
    cluster.admin("queue update q --retries default")
    for verb in ("pause", "resume"):
        cluster.admin(f"queue {verb} q")
        queue = sidecar.call("queues/q")
        assert (queue["paused"], queue["settings"]) == (verb == "pause", DEFAULTS)
    cluster.admin("queue delete q --dry-run")
    cluster.admin("queue delete q")
    assert command(first, "topic list --all") == command(first, "group list") == []


def test_send_command(cluster: Cluster) -> None:
    """Options and lines have a tenant, a unique key and once."""
    queue = JobQueue(cluster, "q")
    send = ["message", "send", "--topic=q", "--endpoint", queue.sidecar.address]
    for options in ("--id=a --unique-key=k --tenant=t", "--unique-key=k", "--id=a --once"):
        assert waybill(*send, "--body=x", *options.split())["messageId"] == "a"
    lines = [once("a"), {"body": "x", "uniqueKey": "k"}, once("b", tenant="u")]
    waybill(*send, "--json-lines", input="\n".join(map(json.dumps, lines)))
    waybill(*send, "--json-lines", "--once", input='{"body": "x", "messageId": "b"}')
    waybill(*send, "--body=x", "--delay=365d")
    assert queue.counts() == {"waiting": 2, "scheduled": 1}
    jobs = {job["messageId"]: job["properties"] for _ in "ab" for job in queue.receive()}
    assert jobs == {"a": {"tenant": "t", "uniqueKey": "k"}, "b": {"tenant": "u"}}


def test_three_brokers(stack: contextlib.ExitStack, folder: Path) -> None:
    """Racing callers make one queue and one job, and an outage makes no second of either."""
    cluster = Peers(stack, folder, **FIRST_USE)
    queue, absent = JobQueue(cluster, "q"), cluster.brokers[0]
    names = [f"tick-{number}" for number in range(30)]

    def send(name: str) -> Any:
        (result,) = queue.send_list([once(name)])
        assert result.get("error", {"retryable": True})["retryable"], result
        return None if "error" in result else result

    def insist(name: str) -> Any:
        return until("the send is answered", lambda: send(name))

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(insist, sorted(names * 4)))
        list(pool.map(lambda retries: put(queue.sidecar, "raced", retries=retries), range(4)))
    assert len({str(command(it, "queue describe raced")) for it in cluster.brokers}) == 1
    assert queue.counts() == {"waiting": 30}
    for verb in (["pause"], ["delete", "--dry-run"]):
        for option in ("--broker", "--cluster"):
            done = attempt(WAYBILL, "queue", *verb, "raced", option, absent.address)
            assert (done.returncode, "only one broker" in done.stderr) == (0, option == "--broker")

    absent.server.kill()
    assert not put(queue.sidecar, "q")["created"]
    assert send("new") is None
    assert all(result["repeat"] for result in map(send, names) if result)
    queue.send("without once")
    JobQueue(cluster, "late", retries=9)
    absent.server.start()

    def look_up() -> bool:
        """A new sidecar asks every broker for the route."""
        queue.sidecar = cluster.add_sidecar()
        servers.fetch(queue.sidecar.address, "/v1/topics/late/groups/late/jobs/none")
        return any(it["name"] == "late" for it in command(absent, "queue list"))

    until("the broker copies the queue, although nobody repeats the call", look_up)
    assert command(absent, "queue describe late")["settings"]["retries"] == 9
    assert repeats([insist(name) for name in names]) == names
    assert queue.counts() == {"waiting": 31}


def test_commands_speak_of_jobs(cluster: Cluster) -> None:
    """They name the function and the exception, and their advice fits a job queue."""
    queue, (broker,) = JobQueue(cluster, "shop"), cluster.brokers

    def says(line: str) -> str:
        done = attempt(WAYBILL, *line.split())
        return done.stdout + done.stderr

    admin, client = f"--broker {broker.address}", f"--endpoint {queue.sidecar.address}"
    outcomes: dict[str, tuple[str, dict[str, Any]]] = {
        "charge": ("nack", {"retry": False, "error": 'Traceback:\n  File "a.py"\nKeyError: 1'}),
        "mail": ("ack", {}),
        "poll": ("nack", {"count": False, "delayMs": 3_600_000}),
    }
    for tag, (verb, fields) in outcomes.items():
        queue.send(tag=tag, messageId=tag[0])
        queue.report(verb, queue.receive()[0], **fields)
    table = says(f"job list --queue shop --state failed --tag charge {admin}")
    assert "charge" in table and "KeyError: 1" in table and "a.py" not in table
    assert not command(broker, "job list --queue shop --state failed --tag mail")["jobs"]
    status = says(f"job status --queue shop --id p {client}")
    assert "tag        poll" in status and "snoozed" in status
    assert "`waybill job retry`" in status and "waybill message" not in status
    assert "job redrive" in says(f"job retry --queue shop --error KeyError {admin}")
    _, advice = says(f"job redrive --queue shop --id none {admin}").split("try: waybill ")
    assert "KeyError: 1" in says(f"{advice} {admin}")
    for line in (f"list {admin}", f"redrive --all {admin}", f"cancel --id p {admin}"):
        assert "job queue shp does not exist" in says(f"job {line} --queue shp")
    assert "queue list" in says(f"job status --queue shp --id p {client}")
    assert "group list" in says(f"job list --topic shop --group shp {admin}")
    unordered = says(f"job send --queue shop --body x --message-group m {client}")
    assert "is not ordered" in unordered and "topic" not in unordered
    delayed = {"body": "x", "messageGroup": "m", "delayMs": DAY_MS}
    assert "is not ordered" in queue.sidecar.call(queue.messages, delayed, 400)["error"]["message"]
    ordered = JobQueue(cluster, "steps", ordered=True)
    assert "is ordered" in ordered.send_list([{"body": "x", "priority": 1}])[0]["error"]["message"]
    assert codes(ordered.send_list([delayed])) == ["OK"]
    # The result, and after it the dead letter, has the tag of a job whose message is gone.
    cluster.admin("topic purge shop --yes")
    assert queue.status("m")["tag"] == "mail"
    cluster.admin("topic purge %RESULT%shop --yes")
    assert queue.status("c")["tag"] == "charge"


@pytest.mark.parametrize("tenants", [1, 3])
def test_fair_shares_on_three_brokers_leave_batches_whole(
    stack: contextlib.ExitStack, folder: Path, tenants: int
) -> None:
    queue = JobQueue(Peers(stack, folder, **FIRST_USE), "q")
    for _ in range(6):
        queue.send_list([{"body": "x", "tenant": f"t{it % tenants}"} for it in range(30)])
    got = [job["properties"]["tenant"] for job in queue.receive(max=12)]
    assert [got.count(f"t{it}") for it in range(tenants)] == [12 // tenants] * tenants
