"""Clock steps change no lease, and downtime does not count against retention."""

import random
import time
from collections.abc import Callable
from pathlib import Path

from house import House, expect
from rows import BOTH, ON, Held, Seen, late_s, row, switch
from steps import Scene, bodies

LIBRARY = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
HOUR_S = 3600
LEASE_S = 12
# Offsets of the broker's and the sidecar's clock.
STEPS = ((HOUR_S, 0), (0, HOUR_S), (-HOUR_S, -HOUR_S), (HOUR_S, -HOUR_S), (-HOUR_S, HOUR_S))


class WallClock:
    """The settable clock of one machine."""

    def __init__(self, file: Path) -> None:
        file.parent.mkdir(parents=True, exist_ok=True)
        self.file = file
        self.environment = {
            "LD_PRELOAD": str(LIBRARY),
            "FAKETIME_TIMESTAMP_FILE": str(file),
            "FAKETIME_NO_CACHE": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        }
        self.set(0)

    def set(self, offset_s: int) -> None:
        new = self.file.with_suffix(".new")
        new.write_text(f"{offset_s:+d}\n")
        new.rename(self.file)


def step_clocks(broker: WallClock, sidecar: WallClock) -> None:
    for broker_s, sidecar_s in STEPS:
        broker.set(broker_s)
        sidecar.set(sidecar_s)
        time.sleep(1.2)


def measure_lease(scene: Scene, disturb: Callable[[], None]) -> float:
    """Lets one lease expire across a disturbance, and returns its length."""
    scene.send("job")
    asked = time.monotonic()
    scene.receive(1, LEASE_S)
    deadline = time.monotonic() + LEASE_S
    disturb()
    latest = max(deadline, time.monotonic())
    again = scene.receive(1, 600)
    now = time.monotonic()
    expect(asked + LEASE_S - 1 <= now <= latest + late_s(1), f"it lasted {now - asked:.1f} s")
    scene.client.call("ack", name="c", ref=again[0]["ref"])
    return now - asked


def chosen_leases(folder: Path, kind: str, mode: str) -> Seen:
    """The clocks jump while the programs run, then twice while the broker is off."""
    broker, sidecar = WallClock(folder / "broker-clock"), WallClock(folder / "sidecar-clock")
    with House(folder / "house", environment=broker.environment) as house:
        house.environment = sidecar.environment
        scene = Scene(house, kind)
        scene.start_simple()

        def restart(offset_s: int) -> None:
            house.broker.kill()
            broker.set(offset_s)
            house.broker.start()
            time.sleep(1.1)  # the sidecar's longest backoff between connects

        lengths = [
            measure_lease(scene, lambda: step_clocks(broker, sidecar)),
            measure_lease(scene, lambda: restart(HOUR_S)),
            measure_lease(scene, lambda: restart(0)),
        ]
        return Seen(note=f"leases of {LEASE_S} s lasted {min(lengths):.1f}–{max(lengths):.1f} s")


def renewed_leases(folder: Path, kind: str, mode: str) -> Seen:
    broker, sidecar = WallClock(folder / "broker-clock"), WallClock(folder / "sidecar-clock")
    with House(folder / "house", sidecar=switch(ON, 16), environment=broker.environment) as house:
        house.environment = sidecar.environment
        endpoint = house.sidecar("a").endpoint
        held = Held(house, kind, endpoint, endpoint)
        step_clocks(broker, sidecar)
        held.until(18)
        held.release()
        return Seen()


def downtime(folder: Path, kind: str, mode: str) -> Seen:
    """Messages are kept for three days, and fill several segments."""
    clock = WallClock(folder / "clock")
    segments = {"mappedFileSizeCommitLog": 1 << 20, "maxMessageSize": 1 << 18}
    with House(folder / "house", segments, environment=clock.environment) as house:
        scene = Scene(house, kind)
        # A topic that keeps its messages would hide a downtime that counts as their age.
        house.admin.create_topic(scene.topic, queues=1, drops=True)
        jobs = [random.randbytes(100_000).hex() for _ in range(16)]
        for job in jobs:
            scene.send(job)
        house.broker.stop()
        clock.set(4 * 24 * HOUR_S)
        house.broker.start()
        time.sleep(4)  # retention runs every second
        scene.start_simple()
        expect(bodies(scene.receive(1, 600)) == jobs[:1], "the oldest message is gone")
        expect(scene.unfinished() == len(jobs), f"{scene.unfinished():.0f} messages are left")
        return Seen()


if LIBRARY:
    row("clocks jump under a simple consumer", seconds=45, modes=(BOTH,))(chosen_leases)
    row("clocks jump under a push consumer", seconds=30, modes=(ON,))(renewed_leases)
    row("the broker is off for four days", seconds=15, modes=(BOTH,))(downtime)
