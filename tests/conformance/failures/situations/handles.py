"""Failed extensions keep their handle, and a nack takes effect whatever happens to its call."""

import time
from pathlib import Path

from house import House, expect
from rows import BOTH, ON, Seen, late_s, row, switch
from steps import Scene, rejection

RETRY_S = 4
# The longest pause of a sidecar or client between two tries of a nack.
RESEND_S = 5


@row("an ack follows a failed extension", ("python", "java"), 15, (BOTH,), soak=("node",))
def failed_extension(folder: Path, kind: str, mode: str) -> Seen:
    """One extension is too long, and one finds no broker."""
    with House(folder) as house:
        scene = Scene(house, kind)
        scene.send("job")
        scene.start_simple()
        delivery = {"name": "c", "ref": scene.receive(1, 600)[0]["ref"]}
        rejection(scene.client, "change", invisible_s=13 * 3600, **delivery)
        house.broker.kill()
        rejection(scene.client, "change", invisible_s=600, **delivery)
        house.broker.start()
        time.sleep(1.1)  # the sidecar's longest backoff between connects
        scene.client.call("ack", **delivery)
        scene.wait_until_done()
        return Seen()


def nack_during_outage(folder: Path, kind: str, of_broker: bool) -> Seen:
    with House(folder, sidecar=switch(ON, 600)) as house:
        scene = Scene(house, kind, retry_ms=[RETRY_S * 1000])
        scene.send("job")
        scene.start_push(hold=True, fail_attempts=1)
        scene.wait_for_runs(1)
        program = house.broker if of_broker else scene.sidecar
        failed = program.kill()
        scene.client.call("release", name="c")
        time.sleep(2)
        program.start()
        outage = time.time() - failed
        again = scene.wait_for_runs(2)[1]
        after = again["at"] - failed
        latest = outage + RETRY_S + 2 * RESEND_S + late_s()
        expect(RETRY_S <= after <= latest, f"redelivered after {after:.1f} s")
        expect(again["attempt"] == 2, f"attempt {again['attempt']}")
        scene.wait_until_done()
        return Seen((after, after))


@row("a nack while the broker is down", seconds=20, modes=(ON,), soak=("java", "node"))
def nack_without_broker(folder: Path, kind: str, mode: str) -> Seen:
    return nack_during_outage(folder, kind, of_broker=True)


@row("a nack while the sidecar is down", seconds=20, modes=(ON,), soak=("java", "node"))
def nack_without_sidecar(folder: Path, kind: str, mode: str) -> Seen:
    return nack_during_outage(folder, kind, of_broker=False)
