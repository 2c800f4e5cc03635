"""Neither an outage of the broker nor a worker's clean stop costs a job.

No group here retries, so an attempt that is counted leaves a dead letter.
"""

import signal
import time
from collections.abc import Callable
from pathlib import Path

from house import PATIENCE_S, House, address, expect, remoting, wait_for
from rows import ON, Seen, row, switch
from steps import Scene, bodies

LEASE_S = 12
CONFIRMED = 'waybill_sidecar_broker_requests_total{request="CONFIRM_DELIVERIES",outcome="Ok"}'
RENEWED = "waybill_sidecar_receipts_renewed_total"

# Begins an outage, and returns the function that ends it.
Outage = Callable[[House], Callable[[], None]]


def stop(house: House) -> Callable[[], None]:
    house.broker.stop()
    return house.broker.start


def kill(house: House) -> Callable[[], None]:
    house.broker.kill()
    return house.broker.start


def freeze(house: House) -> Callable[[], None]:
    process = house.broker.server.process
    process.send_signal(signal.SIGSTOP)
    return lambda: process.send_signal(signal.SIGCONT)


def work_through(folder: Path, kind: str, outage: Outage) -> Seen:
    """One job ends during an outage that is longer than its lease, and one goes on."""
    with House(folder, sidecar=switch(ON, LEASE_S, 2)) as house:
        scene = Scene(house, kind, retry_max_times=0, slots="1")
        for name in ("ends", "goes-on"):
            scene.client.push(name, scene.group, scene.topic, hold=True)
        for job in ("a", "b"):
            scene.send(job)
        both = "both workers have a job"
        wait_for(both, PATIENCE_S, lambda: all(map(scene.client.events, ("ends", "goes-on"))))
        end_outage = outage(house)
        scene.client.call("release", name="ends")
        time.sleep(LEASE_S + 3)
        renewed = scene.sidecar.metrics()[RENEWED]
        end_outage()
        wait_for("a renewal", PATIENCE_S, lambda: scene.sidecar.metrics()[RENEWED] > renewed)
        wait_for("one job is done", PATIENCE_S, lambda: scene.unfinished() == 1)
        scene.client.call("release", name="goes-on")
        scene.wait_until_done()
        runs = bodies(scene.client.events("ends") + scene.client.events("goes-on"))
        expect(sorted(runs) == ["a", "b"], f"the jobs ran as {runs}")
        expect(not scene.dead_letters(), "a job is a dead letter")
        return Seen()


@row("jobs outlast a broker that is stopped", ("python",), 25, (ON,), soak=("java", "node"))
def stopped(folder: Path, kind: str, mode: str) -> Seen:
    return work_through(folder, kind, stop)


@row("jobs outlast a broker that is killed", ("java",), 25, (ON,), soak=("python", "node"))
def killed(folder: Path, kind: str, mode: str) -> Seen:
    return work_through(folder, kind, kill)


@row("jobs outlast a broker that is frozen", ("node",), 25, (ON,), soak=("python", "java"))
def frozen(folder: Path, kind: str, mode: str) -> Seen:
    return work_through(folder, kind, freeze)


@row("a remoting consumer's jobs outlast the broker", ("raw",), 25, (ON,))
def relayed(folder: Path, kind: str, mode: str) -> Seen:
    """Like the published clients, this one does not repeat an ack that failed."""
    with House(folder) as house:
        relay = address()
        host, _, port = relay.rpartition(":")
        sidecar = house.sidecar("a", remotingListenPort=port)
        house.admin.create_topic("jobs", "NORMAL", 1)
        house.admin.create_group("workers", retry_max_times=0)
        for job in ("a", "b"):
            house.admin.send("jobs", job, job.encode())
        names = {"consumerGroup": "workers", "topic": "jobs", "bname": "broker-a"}
        pop = {"queueId": -1, "maxMsgNums": 2, "invisibleTime": LEASE_S * 1000, "initMode": 0}
        pop |= {"pollTime": 0, "bornTime": 0}
        with remoting.Connection(host, int(port)) as link:
            popped = link.request(remoting.POP_MESSAGE, names | pop)

            def ack(offset: int) -> int:
                handle = f"0 {popped.ext['popTime']} {LEASE_S * 1000} 0 0 broker-a 0 {offset}"
                fields = {"queueId": 0, "offset": offset, "extraInfo": handle}
                return int(link.request(remoting.ACK_MESSAGE, names | fields).code)

            wait_for("a confirmation", PATIENCE_S, lambda: CONFIRMED in sidecar.metrics())
            house.broker.kill()
            expect(ack(0) != remoting.SUCCESS, "an ack succeeded without a broker")
            time.sleep(LEASE_S + 3)
            renewed = sidecar.metrics()[RENEWED]
            house.broker.start()
            wait_for("a renewal", PATIENCE_S, lambda: sidecar.metrics()[RENEWED] > renewed)
            is_one_left = lambda: house.open_at_broker("jobs", "workers") == (1, 1)  # noqa: E731
            wait_for("the finished job is done", PATIENCE_S, is_one_left)
            expect(ack(1) == remoting.SUCCESS, "the other job cannot be acknowledged")
        return Seen()


def stop_during_job(folder: Path, kind: str, slots: int, finishes_first: bool) -> Seen:
    """A worker begins to stop during a job, and then three more arrive."""
    with House(folder) as house:
        scene = Scene(house, kind, retry_max_times=0, slots=str(slots))
        scene.start_push(hold=True)
        scene.send("long")
        scene.wait_for_runs(1)
        time.sleep(1)
        closed = scene.client.start("close", name="c")
        time.sleep(1)
        for job in ("a", "b", "c"):
            scene.send(job)
        if finishes_first:
            scene.client.call("release", name="c")
            closed(2 * PATIENCE_S)
        began, other = time.time(), house.client("python", scene.sidecar.endpoint)
        other.push("o", scene.group, scene.topic)

        def runs() -> list[dict[str, object]]:
            return scene.client.events("c") + other.events("o")

        wait_for(lambda: f"all jobs begin, not {bodies(runs())}", 45, lambda: len(runs()) >= 4)
        took = time.time() - began
        scene.client.call("release", name="c")
        scene.wait_until_done()
        expect({run["attempt"] for run in runs()} == {1}, "an attempt was counted")
        expect(not scene.dead_letters(), "a job is a dead letter")
        repeated = len(runs()) - 4
        return Seen(duplicates=repeated, note=f"all had begun after {took:.1f} s")


@row("a clean stop costs the next job no attempt", ("python",), 15, (ON,), soak=("java", "node"))
def stops_cleanly(folder: Path, kind: str, mode: str) -> Seen:
    return stop_during_job(folder, kind, slots=1, finishes_first=True)


@row("a stopping worker keeps no new job waiting", ("python",), 30, (ON,))
def stops_slowly(folder: Path, kind: str, mode: str) -> Seen:
    seen = stop_during_job(folder, kind, slots=4, finishes_first=False)
    expect(seen.duplicates == 0, "a job ran twice")
    return seen
