"""A worker's session whose stream and calls reach different sidecars."""

import http.client
import json
import socket
import struct
import time

import pytest
from caller import Cluster, Queue
from harness import LIMIT_S, needs
from harness.command import WAYBILL, run
from harness.waiting import until

RENEWED = "waybill_sidecar_receipts_renewed_total"


class Stream:
    def __init__(self, sidecar, group, session="pod@1", **fields):
        self.connection = http.client.HTTPConnection(sidecar.address, timeout=LIMIT_S)
        if fields.get("localAddress") is True:
            self.connection.connect()
            fields["localAddress"] = "{}:{}".format(*self.connection.sock.getsockname())
            fields["remoteAddress"] = "{}:{}".format(*self.connection.sock.getpeername())
        body = json.dumps({"session": session, "forMs": 120_000} | fields)
        self.connection.request("POST", f"/v1/groups/{group}/sessions", body)
        self.answer = self.connection.getresponse()
        assert self.answer.status == 200, self.answer.read()
        assert self.next()[0] == "ready"

    def next(self):
        """Returns the name and the data of an event, or None at the end."""
        for line in self.answer:
            if line.startswith(b"event: "):
                return line[7:].decode().strip(), json.loads(self.answer.readline()[6:])
        return None

    def close(self):
        self.answer.close()
        self.connection.close()


def stop(job, reason):
    return "stop", {it: job[it] for it in ("delivery", "topic", "messageId")} | {"reason": reason}


def test_the_sidecar_of_the_stream_renews_what_a_dead_one_has_delivered(cluster):
    queue = Queue(cluster, "q", group="--invisible-duration 10s --renew off")
    other = cluster.add_sidecar()
    stream, name = Stream(other, "q"), queue.send()
    (job,) = queue.receive(session="pod@1")
    queue.sidecar.server.kill()
    queue.sidecar = other
    until("a renewal", lambda: other.server.metric(RENEWED))
    status = queue.status(name)
    assert (status["state"], status["worker"]) == ("running", "pod@1@session")
    stream.close()
    (again,) = until("the job's return", lambda: queue.receive(worker="next"))
    assert again["messageId"] == name
    assert Stream(other, "q").next() == stop(job, "lost")


def test_a_stop_is_repeated_until_the_worker_ends_the_job(stack, folder):
    cluster = Cluster(stack, folder, brokers=3)
    queue, other = Queue(cluster, "q"), cluster.add_sidecar()
    first, jobs = Stream(other, "q"), []
    for _ in range(4):
        queue.send()
        jobs += queue.receive(session="pod@1")
    queue.report("ack", jobs[0])
    queue.report("nack", jobs[1])
    queue.sidecar.call(f"{queue.group}/jobs/{jobs[2]['messageId']}/cancel", {})
    assert first.next() == stop(jobs[2], "cancelled")
    second = Stream(queue.sidecar, "q")
    assert second.next() == stop(jobs[2], "cancelled")
    queue.report("nack", jobs[2], 409)
    third = Stream(cluster.add_sidecar(), "q")
    queue.sidecar.call(f"{queue.group}/jobs/{jobs[3]['messageId']}/cancel", {})
    assert [it.next() for it in (first, second, third)] == [stop(jobs[3], "cancelled")] * 3


def test_a_cancellation_arrives_after_a_restart_of_the_broker(cluster):
    queue = Queue(cluster, "q")
    stream, name = Stream(queue.sidecar, "q"), queue.send()
    (job,) = queue.receive(session="pod@1")
    cluster.brokers[0].server.kill()
    cluster.brokers[0].server.start()
    cluster.add_sidecar().call(f"{queue.group}/jobs/{name}/cancel", {})
    assert stream.next() == stop(job, "cancelled")


@pytest.mark.parametrize("slots", ["auto", "1"])
def test_a_repeated_receive_finds_its_job_through_another_sidecar(stack, folder, slots):
    cluster = Cluster(stack, folder, brokers=3)
    queue = Queue(cluster, "q", "--queues 1", f"--slots {slots}")
    stream, names = Stream(queue.sidecar, "q"), [queue.send() for _ in range(6)]
    got = set()
    for sidecar in [queue.sidecar, cluster.add_sidecar()] * 2:
        queue.sidecar = sidecar
        (job,) = queue.receive(session="pod@1", attemptId="a")
        got.add((job["messageId"], job["deliveryAttempt"]))
    assert len(got) == 1
    assert [queue.status(it)["state"] for it in names].count("running") == 1
    stream.close()


def test_a_repeated_receive_that_gets_nothing_releases_the_missed_job(cluster):
    queue = Queue(cluster, "q")
    stream, name = Stream(queue.sidecar, "q"), queue.send()
    queue.receive(session="pod@1", attemptId="a")
    queue.sidecar = cluster.add_sidecar()
    cluster.admin("group pause q")
    assert not queue.receive(session="pod@1", attemptId="a", waitMs=0)
    until("the release", lambda: queue.status(name)["state"] != "running")
    stream.close()


def test_the_end_of_a_newer_stream_leaves_the_older_one_in_force(cluster):
    queue = Queue(cluster, "q")
    stream = Stream(queue.sidecar, "q")
    queue.send()
    assert queue.receive(session="pod@1")
    Stream(queue.sidecar, "q").close()
    assert not queue.receive(worker="next", waitMs=8_000)
    stream.close()


def test_a_death_moves_the_job_that_another_sidecar_has_just_delivered(cluster):
    queue = Queue(cluster, "q")
    name = queue.send()
    stream = Stream(cluster.add_sidecar(), "q", localAddress=True)
    assert queue.receive(session="pod@1")
    stream.close()
    (again,) = queue.receive(worker="next", waitMs=15_000)
    assert again["messageId"] == name


def test_a_stream_is_pinged_only_while_its_worker_has_a_job(cluster):
    queue = Queue(cluster, "q")
    older, began = Stream(queue.sidecar, "q", pingMs=1_000), time.monotonic()
    idle = Stream(queue.sidecar, "q", "idle@1", pingMs=1_000, forMs=6_000)
    stream, name = Stream(queue.sidecar, "q", pingMs=1_000), queue.send()
    assert older.next() is None
    queue.receive(session="pod@1")
    assert stream.next() == ("ping", {}) and stream.next() is None
    assert idle.next() is None and time.monotonic() - began > 6
    until("the release", lambda: queue.status(name)["state"] != "running")


def test_brokers_tell_a_sidecar_of_a_cancellation_without_being_asked(stack, folder):
    cluster = Cluster(stack, folder, brokers=3)
    queue = Queue(cluster, "q")
    streams = [Stream(queue.sidecar, "q", f"pod@{number}") for number in range(5)]
    name = queue.send()
    (job,) = queue.receive(session="pod@0")

    def responses():
        series = 'waybill_broker_requests_total{request_code="200921"'
        return sum(broker.server.metric(series) for broker in cluster.brokers)

    def is_quiet():
        before = responses()
        time.sleep(3)
        return 0 < before == responses()

    until("three quiet seconds", is_quiet)
    began = time.monotonic()
    queue.sidecar.call(f"{queue.group}/jobs/{name}/cancel", {})
    assert streams[0].next() == stop(job, "cancelled")
    print(f"the stop came after {time.monotonic() - began:.3f} s")


def test_a_clean_stop_at_any_sidecar_costs_no_attempt(cluster):
    queue = Queue(cluster, "q")
    stream, name = Stream(queue.sidecar, "q"), queue.send()
    queue.receive(session="pod@1")
    for sidecar in (cluster.add_sidecar(), queue.sidecar):
        with sidecar.begin("DELETE /v1/groups/q/sessions/pod%401 HTTP/1.1\r\n\r\n") as connection:
            assert connection.recv(999).startswith(b"HTTP/1.1 200")
        until("the release", lambda: queue.status(name)["state"] != "running")
    assert queue.receive(worker="next")[0]["deliveryAttempt"] == 1
    began = time.monotonic()
    while stream.next():
        pass
    assert time.monotonic() - began < 30


def test_a_clean_stop_while_the_broker_is_away_costs_no_attempt(cluster):
    queue = Queue(cluster, "q")
    stream, _ = Stream(queue.sidecar, "q"), queue.send()
    queue.receive(session="pod@1")
    cluster.brokers[0].server.kill()
    with queue.sidecar.begin("DELETE /v1/groups/q/sessions/pod%401 HTTP/1.1\r\n\r\n") as connection:
        assert connection.recv(999).startswith(b"HTTP/1.1 503")
    stream.close()
    cluster.brokers[0].server.start()
    queue.sidecar = cluster.add_sidecar()
    (job,) = until("the job's return", lambda: queue.receive(worker="next"))
    assert job["deliveryAttempt"] == 1


def test_a_raised_job_timeout_saves_a_running_job(cluster):
    queue = Queue(cluster, "q", group="--job-timeout 12s")
    name = queue.send()
    stream = Stream(queue.sidecar, "q", forMs=15_000)
    queue.receive(session="pod@1")
    cluster.admin("group update q --job-timeout 1h")
    assert stream.next() is None
    assert queue.status(name)["state"] == "running"


def test_the_poll_of_a_frozen_worker_does_not_get_its_job_again(cluster):
    queue, other = Queue(cluster, "q"), cluster.add_sidecar()
    queue.send()
    queue.receive(session="pod@1")
    assert Stream(other, "q", forMs=1_000).next() is None
    assert not queue.receive(session="pod@1")
    assert queue.receive(worker="next")


def test_a_frozen_worker_is_no_member_once_it_has_lost_its_job(cluster):
    queue = Queue(cluster, "q")
    name = queue.send()
    queue.receive(session="pod@1")
    assert Stream(queue.sidecar, "q", forMs=1_000).next() is None
    until("the job is released", lambda: queue.status(name)["state"] != "running")
    describe = [WAYBILL, "group", "describe", "q", "--broker", cluster.brokers[0].address]
    # A mere caller would count for a minute.
    until("the worker is no member", lambda: "pod@1" not in run(*describe), 30)


def test_the_end_of_a_pod_is_announced(cluster):
    queue = Queue(cluster, "q")
    stream = Stream(queue.sidecar, "q")
    # DRAIN_WORKERS, as the operator sends it.
    head = json.dumps({"code": 200907, "language": "RUST", "version": 0, "opaque": 1, "flag": 0})
    body = json.dumps({"group": "q", "workers": {"pod": {"endsInMs": 600_000}}})
    with cluster.brokers[0].begin("") as broker:
        broker.sendall(struct.pack(">II", 4 + len(head + body), len(head)) + (head + body).encode())
        name, data = stream.next()
    assert name == "ending" and 500_000 < data["inMs"] <= 600_000


def test_refusals(stack, folder):
    cluster = Cluster(stack, folder, clientGoneAfter=0)
    queue = Queue(cluster, "q")
    sessions, receive = "groups/q/sessions", f"{queue.group}/receive"
    for path, body, status, text in (
        (sessions, {"session": "pod"}, 400, "HOST@RANDOM"),
        (sessions, {"session": "pod@http"}, 400, "HOST@RANDOM"),
        (sessions, {"session": "a@1", "forMs": 30}, 400, "forMs"),
        (sessions, {"session": "a@1", "concurrency": 0}, 400, "concurrency"),
        (receive, {"session": "a@1", "worker": "w"}, 400, "exclude"),
        (receive, {"session": "a@1", "invisibleMs": 60_000}, 400, "exclude"),
        (receive, {"worker": "@a@1"}, 400, "worker"),
        (sessions, {"session": "a@1"}, 501, "broker"),
        ("groups/other/sessions", {"session": "a@1"}, 400, "another group"),
    ):
        assert text in queue.sidecar.call(path, body, status)["error"]["message"], body


def test_an_ack_frees_the_slot_of_a_plain_worker_at_every_sidecar(cluster):
    queue, other = Queue(cluster, "q", group="--slots 1"), cluster.add_sidecar()
    for name in [queue.send() for _ in range(5)]:
        (job,) = queue.receive(waitMs=0)
        assert queue.status(job["messageId"])["worker"] == f"{socket.gethostname()}@http", name
        assert not queue.receive(waitMs=0)
        other.call(f"leases/{job['receiptHandle']}/ack", {})


@pytest.mark.parametrize("name", ["127.0.0.1", socket.gethostname()], ids=["address", "host"])
def test_a_worker_on_loopback_is_released_by_its_address_or_its_host(cluster, name):
    queue = Queue(cluster, "q")
    sent = {queue.send(), queue.send()}
    jobs = queue.receive(waitMs=0) + queue.receive(waitMs=0, worker="other")
    workers = {job["messageId"]: queue.status(job["messageId"])["worker"] for job in jobs}
    assert set(workers) == sent
    cluster.admin(f"lease release --group q --client {name}@http")
    (again,) = queue.receive(waitMs=0)
    assert workers[again["messageId"]] != "other@http"
    assert not queue.receive(waitMs=0)


def test_the_address_of_a_worker_on_loopback_matches_on_another_host(cluster):
    queue = Queue(cluster, "q")
    queue.send()
    queue.send()
    assert queue.receive(waitMs=0) and queue.receive(waitMs=0, worker="other")
    needs.isolation()
    elsewhere = ["unshare", "--map-root-user", "--uts", "sh", "-c", 'hostname away && "$@"', "-"]
    release = "lease release --group q --client 127.0.0.1@http".split()
    brokers = ";".join(broker.address for broker in cluster.brokers)
    assert run(*elsewhere, WAYBILL, *release, "--cluster", brokers).startswith("1 ")
