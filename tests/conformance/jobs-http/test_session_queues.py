"""One session for a worker with several queues."""

import http.client
import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from caller import Cluster
from harness import LIMIT_S
from harness.command import WAYBILL, run
from harness.servers import fetch
from harness.waiting import until
from teams import SECRET, login

QUEUES = ["a", "b", "a-name-that-is-too-long-for-an-id"]


class Worker:
    def __init__(self, cluster, **fields):
        self.cluster, self.sidecar = cluster, cluster.sidecar
        for queue in QUEUES:
            cluster.admin(f"queue create {queue}")
        self.open_stream(**fields)

    def open_stream(self, **fields):
        connection = http.client.HTTPConnection(self.sidecar.address, timeout=LIMIT_S)
        self.cluster.stack.callback(connection.close)
        body = {"session": "pod@1", "queues": QUEUES, "forMs": 600_000} | fields
        connection.request("POST", "/v1/sessions", json.dumps(body))
        self.stream = connection.getresponse()
        assert self.next_event()[0] == "ready"

    def next_event(self):
        for line in self.stream:
            if line.startswith(b"event: "):
                return line[7:].decode().strip(), json.loads(self.stream.readline()[6:])
        return None

    def send(self, queue, count=1):
        self.sidecar.call(f"topics/{queue}/messages/batch", {"messages": [{"body": "x"}] * count})

    def receive(self, **fields):
        return self.sidecar.call("sessions/pod@1/receive", {"queues": QUEUES} | fields)["messages"]

    def report(self, verb, job, **fields):
        self.sidecar.call(f"leases/{job['receiptHandle']}/{verb}", fields)

    def running(self):
        counts = (self.sidecar.call(f"queues/{queue}")["counts"] for queue in QUEUES)
        return sum(count["running"] for count in counts)

    def describe(self, queue):
        return run(WAYBILL, "queue", "describe", queue, "--broker", self.cluster.brokers[0].address)


@pytest.mark.parametrize("brokers", [1, 3])
def test_a_free_slot_gets_the_next_job_of_any_queue_and_only_that(stack, folder, brokers):
    worker = Worker(Cluster(stack, folder, brokers))
    assert worker.receive(waitMs=0) == []
    with ThreadPoolExecutor() as threads:
        for queue in QUEUES:
            waiting = threads.submit(worker.receive)
            worker.send(queue)
            (job,) = waiting.result()
            assert job["topic"] == queue
            worker.report("ack", job)
        waiting = threads.submit(worker.receive)
        list(threads.map(worker.send, QUEUES, [4] * 3))
        jobs = waiting.result()
    assert len(jobs) == worker.running() == 1
    for _ in range(8):
        jobs += worker.receive()
    assert min(sum(job["topic"] == queue for job in jobs) for queue in QUEUES) >= 2
    assert worker.running() == 9
    worker.sidecar.call("sessions/pod@1/close", {"queues": QUEUES})
    assert worker.next_event() is None
    until("the jobs are released", lambda: worker.running() == 0)


@pytest.mark.parametrize("brokers", [1, 3])
def test_a_paused_or_limited_queue_holds_up_no_other_and_is_not_starved(stack, folder, brokers):
    worker = Worker(cluster := Cluster(stack, folder, brokers))
    cluster.admin("group pause a")
    cluster.admin("queue update b --concurrency-limit 1")
    for queue, count in zip(QUEUES, (1, 2, 400), strict=True):
        worker.send(queue, count)

    def next_of(queue):
        jobs = worker.receive()
        return next((job for job in jobs if job["topic"] == queue), None)

    first = until("the limited queue has its turn", lambda: next_of("b"), every_s=0.05)
    assert {worker.receive()[0]["topic"] for _ in range(10)} == {QUEUES[2]}
    worker.report("ack", first)
    until("it has another", lambda: next_of("b"), every_s=0.05)
    cluster.admin("group resume a")
    until("the resumed queue has its turn", lambda: next_of("a"), every_s=0.05)


def test_a_repeated_receive_gets_the_job_that_it_has_missed(cluster):
    worker = Worker(cluster)
    worker.send("b")
    (missed,) = worker.receive(attemptId="1")
    worker.send("a")
    (again,) = worker.receive(attemptId="1")
    assert (again["messageId"], again["deliveryAttempt"]) == (missed["messageId"], 1)
    assert worker.running() == 1


def test_each_queue_sees_the_slots_that_are_left_for_it(cluster):
    worker = Worker(cluster, concurrency=3, handles=True)
    worker.send("a", 2)
    jobs = worker.receive() + worker.receive()
    worker.send("b", 5)
    until("the other jobs show", lambda: "2 running in other queues" in worker.describe("b"))
    assert "all slots are busy" not in worker.describe("b")
    assert worker.receive()[0]["topic"] == "b"
    until("no slot is free", lambda: "all slots are busy" in worker.describe("b"))

    worker.sidecar.call(f"topics/a/groups/a/jobs/{jobs[0]['messageId']}/cancel", {})
    kind, stop = worker.next_event()
    assert (kind, stop["topic"], stop["delivery"]) == ("stop", "a", jobs[0]["delivery"])
    path = f"leases/{stop['receiptHandle']}/nack"
    assert worker.sidecar.call(path, {"stuck": True}, 409)["error"]["reason"] == "cancelled"
    worker.open_stream(concurrency=3, stuck=1)
    until("the stuck slot shows", lambda: "1 of 3 slots stuck" in worker.describe("b"))
    worker.report("ack", jobs[1])
    until("a slot is free", lambda: "all slots are busy" not in worker.describe("b"))


def test_the_loss_of_one_permission_takes_no_job_of_another_queue(cluster, folder):
    def permit(*queues):
        rights = [{"topic": queue, "actions": ["PUB", "SUB"]} for queue in queues]
        rights += [{"group": queue} for queue in queues]
        user = {"accessKey": "team", "secretKey": SECRET, "permissions": rights}
        (folder / "users.yaml").write_text(json.dumps({"users": [user]}))

    def call(path, **fields):
        body = json.dumps(fields).encode()
        return fetch(sidecar.address, f"/v1/{path}", body, Authorization=login("team"))[0]

    def open_stream():
        return call("sessions", session="pod@1", queues=["a", "b"], forMs=1_000)

    permit("a", "b")
    checks = {"authenticationEnabled": "true", "authorizationEnabled": "true"}
    sidecar = cluster.add_sidecar(usersFilePath=folder / "users.yaml", **checks)
    for queue in "ab":
        cluster.admin(f"queue create {queue}")
    assert call("topics/a/messages", body="x") == 200
    assert call("sessions/pod@1/receive", queues=["a", "b"]) == 200
    permit("a")
    until(
        "the change applies", lambda: open_stream() and call("topics/b/messages", body="x") == 403
    )
    until("the stream opens", lambda: open_stream() == 200)
    assert call("sessions", session="idle@1", queues=["a", "b"]) == 403


@pytest.mark.parametrize(
    ("queues", "status", "text"),
    [([], 400, "1 to 1024"), (["a", "a"], 400, "twice"), (["a", "none"], 404, "none")],
)
def test_a_wrong_list_of_queues_is_refused(cluster, queues, status, text):
    cluster.admin("queue create a")
    answer = cluster.sidecar.call("sessions/pod@1/receive", {"queues": queues}, status)
    assert text in answer["error"]["message"]
