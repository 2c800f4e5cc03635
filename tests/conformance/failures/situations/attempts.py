"""Dead letters follow the last failure at once, and ordered groups stop at a failed message."""

import time
from pathlib import Path

from house import PATIENCE_S, House, expect, wait_for
from rows import BOTH, Seen, late_s, row
from steps import Scene, bodies, waybill

ALWAYS = 1000


def dead_letter_follows(scene: Scene, failure: float) -> Seen:
    wait_for("a dead letter", 2 * PATIENCE_S, scene.dead_letters, every=0.2)
    after = time.time() - failure
    expect(after <= late_s(2), f"the dead letter came {after:.1f} s after the failure")
    return Seen(note=f"dead letter after {after:.1f} s")


@row("the last lease expires while no consumer polls", seconds=15, modes=(BOTH,))
def last_expiry(folder: Path, kind: str, mode: str) -> Seen:
    with House(folder) as house:
        scene = Scene(house, kind, retry_max_times=0)
        scene.send("job")
        scene.start_simple()
        scene.receive(1, 10)
        return dead_letter_follows(scene, time.time() + 10)


@row("the last attempt is nacked", seconds=10, modes=(BOTH,), soak=("node", "java"))
def last_nack(folder: Path, kind: str, mode: str) -> Seen:
    with House(folder) as house:
        scene = Scene(house, kind, retry_max_times=0, retry_ms=[600_000])
        scene.send("job")
        scene.start_push(fail_attempts=ALWAYS)
        return dead_letter_follows(scene, scene.wait_for_runs(1)[0]["at"])


@row("FIFO: a message group stops at its failed message", ("java",), 15, (BOTH,), soak=("python",))
def stops_at_failure(folder: Path, kind: str, mode: str) -> Seen:
    with House(folder) as house:
        scene = Scene(house, kind, "FIFO", retry_max_times=2)
        for n in range(5):
            scene.send(str(n), message_group="a")
        scene.start_simple()
        for expected in (["0", "1", "2"], ["0"], ["0"], ["3", "4"]):
            batch = scene.receive(3, 600)
            expect(bodies(batch) == expected, f"received {bodies(batch)}, not {expected}")
            for message in batch[1:]:
                scene.client.call("ack", name="c", ref=message["ref"])
            scene.client.call("change", name="c", ref=batch[0]["ref"], invisible_s=1)
        return Seen()


@row("FIFO: three retries are four attempts", ("python", "node", "java"), 15, (BOTH,))
def fifo_attempts(folder: Path, kind: str, mode: str) -> Seen:
    with House(folder) as house:
        scene = Scene(house, kind, "FIFO", retry_max_times=3)
        scene.send("job", message_group="a")
        scene.start_push(fail_attempts=ALWAYS)
        seen = dead_letter_follows(scene, scene.wait_for_runs(4)[3]["at"])
        runs = len(scene.client.events("c"))
        expect(runs == 4, f"{runs} runs")
        return seen


@row("FIFO: a consumer forwards a message that it lost", seconds=15, modes=(BOTH,), soak=("java",))
def stale_forward(folder: Path, kind: str, mode: str) -> Seen:
    """Clients repeat a forward until it gets OK."""
    with House(folder) as house:
        scene = Scene(house, kind, "FIFO", retry_max_times=1)
        scene.send("job", message_group="a")
        scene.start_push(hold=True, fail_attempts=ALWAYS, threads=1)
        scene.wait_for_runs(1)
        waybill(house.broker_address, "lease", "release", "--all")
        wait_for("a redelivery", PATIENCE_S, lambda: house.handed_out() == 2, every=0.2)
        scene.client.call("release", name="c")
        scene.wait_until_done()
        forwards = [name for name in scene.sidecar.metrics() if "forward" in name.lower()]
        results = {name.lower() for name in forwards if "response_code" in name}
        expect(results and all('"ok"' in name for name in results), f"forwards: {results}")
        expect(scene.dead_letters() == 1, f"{scene.dead_letters():.0f} dead letters")
        return Seen()
