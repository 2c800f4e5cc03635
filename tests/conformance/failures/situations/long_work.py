"""Long jobs: a living consumer keeps its messages, and leaves those that it cannot begin."""

import signal
import time
from pathlib import Path

from house import PATIENCE_S, House, expect, wait_for
from rows import BOTH, ON, Seen, late_s, row
from steps import Scene, bodies, waybill

LIMIT_S = 10
OUTLIVED = "waybill_sidecar_receipts_outlived_total"


@row("time in a consumer's buffer is not work", seconds=25, modes=(ON,))
def buffered(folder: Path, kind: str, mode: str) -> Seen:
    """One thread needs longer for the batch than the limit allows for one message."""
    with House(folder, sidecar={"renewMaxTimeMillis": LIMIT_S * 1000}) as house:
        scene = Scene(house, kind, retry_max_times=0, slots="unlimited")
        jobs = [str(n) for n in range(LIMIT_S + 5)]
        for job in jobs:
            scene.send(job)
        scene.start_push(threads=1, work_s=1)
        scene.wait_for_runs(len(jobs))
        scene.wait_until_done()
        expect(bodies(scene.client.events("c")) == jobs, "not every message ran once")
        expect(scene.sidecar.metrics()[OUTLIVED] == 0, "the limit ended a lease")
        return Seen()


@row("a group's limit on work ends the last attempt", seconds=20, modes=(ON,), soak=("java",))
def outlived(folder: Path, kind: str, mode: str) -> Seen:
    """The limit is exact and reported, and the dead letter does not wait for a retry delay."""
    with House(folder) as house:
        scene = Scene(house, kind, retry_max_times=0, retry_ms=[600_000])
        limit = ["--update", "--renew-max-time", f"{LIMIT_S}s"]
        waybill(house.broker_address, "group", "create", scene.group, *limit)
        scene.start_push(hold=True)
        sent = time.time()
        message = scene.send("job")["id"]
        began = scene.wait_for_runs(1)[0]["at"]
        wait_for("a dead letter", LIMIT_S + PATIENCE_S, scene.dead_letters, every=0.2)
        after = time.time() - began
        expect(sent - began + LIMIT_S <= after <= LIMIT_S + late_s(), f"ended after {after:.1f} s")
        words = ("renewMaxTimeMillis", scene.group, scene.topic, message)
        wait_for("a log line", PATIENCE_S, lambda: scene.sidecar.has_logged(*words))
        expect(scene.sidecar.metrics()[OUTLIVED] == 1, "the metric did not rise")
        return Seen(note=f"dead letter after {after:.1f} s")


def freeze(house: House, kind: str, seconds: int) -> Seen:
    """Freezes a simple consumer on its last attempt, then lets it extend and acknowledge."""
    scene = Scene(house, kind, retry_max_times=0)
    scene.send("job")
    scene.start_simple()
    delivery = {"name": "c", "ref": scene.receive(1, 600)[0]["ref"]}
    scene.client.process.send_signal(signal.SIGSTOP)
    time.sleep(seconds)
    expect(scene.sidecar.has_logged("the client has left"), "the silence was too short")
    scene.client.process.send_signal(signal.SIGCONT)
    time.sleep(2)  # the client notices a closed connection
    scene.client.call("change", invisible_s=600, **delivery)
    time.sleep(1)
    expect(house.open_at_broker(scene.topic, scene.group) == (1, 1), "the lease ended")
    scene.client.call("ack", **delivery)
    scene.wait_until_done()
    expect(not scene.dead_letters(), "the message became a dead letter")
    return Seen(note=f"silent for {seconds} s")


@row("a silent simple consumer keeps its lease", ("python", "node"), 30, (BOTH,), soak=("java",))
def silent(folder: Path, kind: str, mode: str) -> Seen:
    with House(folder, {"clientGoneAfter": 3000}, {"channelExpiredTimeout": 11_000}) as house:
        return freeze(house, kind, 20)


@row("a simple consumer is silent for minutes", (), 180, (BOTH,), soak=("python", "node", "java"))
def silent_for_minutes(folder: Path, kind: str, mode: str) -> Seen:
    with House(folder) as house:
        return freeze(house, kind, 165)


@row("a killed simple consumer keeps its lease", seconds=20, modes=(BOTH,), soak=("node", "rust"))
def killed(folder: Path, kind: str, mode: str) -> Seen:
    lease_s = 12
    with House(folder, {"clientGoneAfter": 3000}) as house:
        scene = Scene(house, "python")
        scene.send("job")
        holder = house.client(kind, scene.sidecar.endpoint)
        scene.start_simple(holder)
        since = time.time()
        scene.receive(1, lease_s, holder)
        holder.kill()
        scene.start_push()
        after = scene.wait_for_runs(1)[0]["at"] - since
        expect(after >= lease_s, f"it came again after {after:.1f} s")
        return Seen((after, after))


@row("a job that outlives the limit and succeeds is done", seconds=25, modes=(ON,), soak=("java",))
def late_success(folder: Path, kind: str, mode: str) -> Seen:
    """The first run ends while another consumer is in the last attempt."""
    with House(folder) as house:
        scene = Scene(house, kind, retry_max_times=1, retry_ms=[100])
        limit = ["--update", "--renew-max-time", f"{LIMIT_S}s", "--slots", "1"]
        waybill(house.broker_address, "group", "create", scene.group, *limit)
        scene.send("job")
        scene.start_push(hold=True)
        scene.wait_for_runs(1)
        other = house.client("python", scene.sidecar.endpoint)
        other.push("o", scene.group, scene.topic, hold=True)
        wait_for("a redelivery", LIMIT_S + PATIENCE_S, lambda: house.handed_out() == 2, every=0.2)
        scene.client.call("release", name="c")
        scene.wait_until_done()
        expect(not scene.dead_letters(), "the message became a dead letter")
        return Seen()


def share_backlog(folder: Path, kind: str, slots: str, count: int, most: int) -> Seen:
    """One worker begins a backlog on two brokers, and three join it. None may do over `most`."""
    with House(folder) as house:
        house.add_brokers(1)
        scene, jobs = Scene(house, kind, slots=slots), [str(n) for n in range(count)]
        for job in jobs:
            scene.send(job)
        names = ["c", "d", "e", "f"]
        for name in names:
            scene.client.push(name, scene.group, scene.topic, threads=1, work_s=40 / count)
            scene.wait_for_runs(1)
        scene.wait_until_done()
        runs = [bodies(scene.client.events(name)) for name in names]
        shares = [len(run) for run in runs]
        expect(sorted(job for run in runs for job in run) == sorted(jobs), f"runs: {runs}")
        expect(min(shares) > 0 and max(shares) <= most, f"jobs per worker: {shares}")
        return Seen(note=f"jobs per worker: {shares}")


@row("late workers share a backlog, one slot", seconds=25, modes=(ON,), soak=("java", "node"))
def one_slot(folder: Path, kind: str, mode: str) -> Seen:
    return share_backlog(folder, kind, "1", 40, 20)


@row("late workers share a backlog, slots auto", seconds=30, modes=(ON,), soak=("java", "node"))
def auto_slots(folder: Path, kind: str, mode: str) -> Seen:
    # While the first worker is alone, it is taken for a pool of 64 threads.
    return share_backlog(folder, kind, "auto", 160, 100)
