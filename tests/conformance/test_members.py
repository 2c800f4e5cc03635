"""The members that three brokers show, with a real sidecar and workers of each protocol."""

import contextlib
import http.client
import json
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import needs, ports, servers
from harness.command import WAYBILL, kill, running, waybill
from harness.waiting import until

import remoting

NAMES = ["broker-a", "broker-b", "broker-c"]
HEART_BEAT = 34
HOUR_MS = 3_600_000


class Cluster:
    def __init__(self, folder, stack, **keys):
        self.stack, self.remoting_port = stack, ports.address().rpartition(":")[2]
        self.brokers = [
            stack.enter_context(servers.broker(folder / name, brokerName=name, **keys))
            for name in NAMES
        ]
        addresses = [broker.address for broker in self.brokers]
        self.admin = remoting.Admin(",".join(addresses))
        self.options = ["--cluster", ";".join(addresses)]
        # Only the sidecar knows these slots, so a broker cannot take them from the group.
        settings = {"remotingListenPort": int(self.remoting_port), "consumerConcurrency": 2}
        self.sidecar = stack.enter_context(servers.sidecar(folder, ";".join(addresses), **settings))

    def create(self, name, **settings):
        self.admin.create_topic(name)
        self.admin.create_group(name, **settings)

    def send(self, name, brokers):
        for broker in brokers:
            header = remoting.send_header(name, remoting.run_id())
            remoting.call(broker.address, remoting.SEND_MESSAGE_V2, header, b"job")

    def describe(self, name):
        """Returns the members' slots and the waiting jobs, as the command sums them."""
        group = waybill("group", "describe", name, *self.options)
        slots = [it["slots"] for it in group["members"].values() if it["isConnected"]]
        return slots, reasons(group["waiting"].get(name, {}))

    def repeat(self, call):
        def loop():
            with contextlib.suppress(OSError, http.client.HTTPException, remoting.RemotingError):
                while call():
                    time.sleep(0.05)

        threading.Thread(target=loop, daemon=True).start()

    def grpc(self, name):
        options = ["--topic", name, "--group", name, "--concurrency", 2]
        options += ["--endpoint", self.sidecar.address]
        return self.stack.enter_context(running(WAYBILL, "work", *options, "--", "sleep", 600))

    def http(self, name):
        path, jobs = f"/v1/topics/{name}/groups/{name}/receive", []
        body = json.dumps({"worker": name, "invisibleMs": HOUR_MS})

        def receive():
            headers = {"Content-Type": "application/json"}
            answer = servers.fetch(self.sidecar.address, path, body, **headers)[1]
            jobs.extend(json.loads(answer).get("messages", []))
            return len(jobs) < 2

        self.repeat(receive)

    def remoting(self, name):
        port = self.stack.enter_context(remoting.Connection("127.0.0.1", self.remoting_port, 60))
        beat = json.dumps({"clientID": name, "consumerDataSet": [{"groupName": name}]}).encode()
        assert port.request(HEART_BEAT, {}, beat).code == remoting.SUCCESS
        pop = {"consumerGroup": name, "topic": name, "queueId": -1, "maxMsgNums": 2, "initMode": 0}
        pop |= {"invisibleTime": HOUR_MS, "pollTime": 20_000, "bornTime": 0, "bname": NAMES[0]}
        self.repeat(lambda: port.request(remoting.POP_MESSAGE, pop))


def reasons(waiting):
    return {it["reason"]: it["count"] for it in waiting.get("reasons", [])}


def slots_at(broker):
    """Returns the slots of each group's members, as one broker knows them."""
    lines = servers.fetch(broker.admin, "/metrics")[1].decode().splitlines()
    gauges = (line for line in lines if line.startswith("waybill_consumer_slots{"))
    return {it.split('consumer_group="')[1].split('"')[0]: int(it.split()[-1]) for it in gauges}


@pytest.fixture
def cluster(folder, stack):
    return Cluster(folder, stack)


def test_members_after_a_restart(cluster):
    wanted = {}
    for start in (cluster.grpc, cluster.http, cluster.remoting):
        for load, jobs, waiting in (("idle", 0, {}), ("busy", 6, {"slots": 4})):
            name = f"{start.__name__}-{load}"
            cluster.create(name, slots="2" if start == cluster.http else None)
            # The remoting consumer pops only from the first broker.
            brokers = cluster.brokers[: 1 if start == cluster.remoting else None]
            cluster.send(name, (brokers * jobs)[:jobs])
            start(name)
            wanted[name] = ([2], waiting)

    def described():
        return {name: cluster.describe(name) for name in wanted}

    until(lambda: f"{described()} is {wanted}", lambda: described() == wanted)
    everyone = dict.fromkeys(wanted, 2)
    for broker in cluster.brokers:
        broker.kill()
        broker.start()
        # The sidecar reconnects within a second, and has two more for its report.
        until("the broker knows all members", lambda it=broker: slots_at(it) == everyone, limit_s=3)
    assert described() == wanted


def test_jobs_behind_a_suspect(cluster):
    cluster.create("jobs", retry_max_times=1)
    cluster.send("jobs", cluster.brokers[:1])
    first = cluster.grpc("jobs")

    def holders():
        members = waybill("group", "describe", "jobs", *cluster.options)["members"]
        return {name for name, member in members.items() if member["jobs"]}

    before = until("the first worker has the job", holders)
    kill(first)
    cluster.grpc("jobs")
    until("the second worker has the job", lambda: holders() - before, every_s=0.5)
    # These brokers know nothing of the suspect.
    cluster.send("jobs", cluster.brokers[1:])
    until(
        lambda: f"both jobs wait for the suspect: {cluster.describe('jobs')}",
        lambda: cluster.describe("jobs") == ([2], {"suspect": 2}),
    )


def test_a_simple_consumers_jobs_from_two_brokers_count_together(folder, stack):
    needs.grpc()
    from rawclient import RawClient

    cluster = Cluster(folder, stack, clientGoneAfter=3_000)
    cluster.create("jobs", retry_max_times=0)
    cluster.send("jobs", cluster.brokers[:2])

    def connect():
        client = stack.enter_context(RawClient(cluster.sidecar.address, language="JAVA"))
        client.open(client.consumer_settings("jobs", "jobs"))
        return client

    def next_job(client, lease_s=3_600):
        def receive():
            return client.receive("jobs", "jobs", invisible_s=lease_s, batch=1, deadline_s=60)[1]

        return until("a job arrives", receive)[0].system_properties.receipt_handle

    dying = connect()
    for _ in range(2):
        # The lease outlasts its consumer, and the time in which the sidecar notices the death.
        next_job(dying, lease_s=15)
    dying.close()

    # A job that was blamed for the death has used its only attempt, and would not arrive.
    survivor = connect()
    first = next_job(survivor)
    with ThreadPoolExecutor() as pool:
        second = pool.submit(next_job, survivor)

        def is_withheld():
            assert not second.done(), "the consumer has got both suspects"
            metrics = servers.fetch(cluster.sidecar.admin, "/metrics")[1].decode()
            return re.search(r"^waybill_messages_undelivered_total [1-9]", metrics, re.MULTILINE)

        until("the sidecar withholds the other suspect", is_withheld)
        survivor.ack("jobs", "jobs", first)
        second.result()
