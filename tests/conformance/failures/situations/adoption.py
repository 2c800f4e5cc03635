"""The next sidecar that a push consumer reaches renews its leases, within the limit on work."""

import time
from pathlib import Path

from house import PATIENCE_S, House, Program, expect, wait_for
from rows import ON, Seen, late_s, row, switch
from steps import Scene, bodies, waybill

# Long enough for a client to reconnect on a busy machine.
LEASE_S = 45
CONFIRMED = 'waybill_sidecar_broker_requests_total{request="CONFIRM_DELIVERIES",outcome="Ok"}'
OUTLIVED = "waybill_sidecar_receipts_outlived_total"


def begin_work(scene: Scene, jobs: list[str]) -> tuple[str, float]:
    """Blocks a consumer in the first job. Returns that job's id and the time at which it began."""
    ids = [scene.send(job)["id"] for job in jobs]
    scene.start_push(hold=True, threads=1)
    began = scene.wait_for_runs(1)[0]["at"]
    wait_for("a confirmation", PATIENCE_S, lambda: CONFIRMED in scene.sidecar.metrics())
    return ids[0], began


def restart(*programs: Program) -> None:
    for program in programs:
        program.kill()
    for program in programs:
        program.start()


def outlast_lease(folder: Path, kind: str, with_broker: bool) -> Seen:
    """Without retries, a lease that expires leaves a dead letter."""
    with House(folder, sidecar=switch(ON, LEASE_S, 20)) as house:
        scene, jobs = Scene(house, kind, retry_max_times=0), ["a", "b", "c"]
        _, began = begin_work(scene, jobs)
        restart(*([house.broker] if with_broker else []), scene.sidecar)
        time.sleep(max(0, began + LEASE_S + 3 - time.time()))
        expect(scene.sidecar.has_logged("adopted leases"), "no lease was adopted")
        leased = house.open_at_broker(scene.topic, scene.group)
        expect(leased == (3, 3), f"(open, leased) = {leased}")
        scene.client.call("release", name="c")
        scene.wait_until_done()
        expect(sorted(bodies(scene.client.events("c"))) == jobs, "not every message ran once")
        return Seen()


@row("leases are adopted after a sidecar's crash", seconds=55, modes=(ON,), soak=("java", "node"))
def after_crash(folder: Path, kind: str, mode: str) -> Seen:
    return outlast_lease(folder, kind, with_broker=False)


@row("leases are adopted after the broker's crash too", (), 55, (ON,), soak=("python",))
def after_both_crash(folder: Path, kind: str, mode: str) -> Seen:
    return outlast_lease(folder, kind, with_broker=True)


@row("an adopted lease keeps its limit on work", (), 65, (ON,), soak=("python",))
def keeps_limit(folder: Path, kind: str, mode: str) -> Seen:
    limit_s = LEASE_S + 10
    with House(folder, sidecar=switch(mode, LEASE_S)) as house:
        scene = Scene(house, kind, retry_max_times=0, retry_ms=[600_000])
        limit = ["--update", "--renew-max-time", f"{limit_s}s"]
        waybill(house.broker_address, "group", "create", scene.group, *limit)
        message, began = begin_work(scene, ["job"])
        time.sleep(15)
        restart(scene.sidecar)
        wait_for("the limit", 2 * limit_s, lambda: scene.sidecar.metrics()[OUTLIVED], every=0.5)
        after = time.time() - began
        expect(abs(after - limit_s) <= late_s(), f"ended after {after:.1f} s")
        wait_for("a log line", PATIENCE_S, lambda: scene.sidecar.has_logged(message))
        return Seen(note=f"limit of {limit_s} s, ended after {after:.1f} s")
