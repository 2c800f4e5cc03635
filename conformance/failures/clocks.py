"""Clocks that are set wrong, while broker and sidecar run and while they are off: leases last as long as they were to, and nothing comes twice."""

import base64
import pathlib
import time

from house import PATIENCE_S, House, expect, wait_for
from rows import BOTH, Seen, row, switch

LIBRARY = next(pathlib.Path("/usr/lib").glob("*/faketime/libfaketime.so.1"), None)
HOUR_S = 3600
LEASE_S, EXTENDED_S = 10, 14
# A lease may end so much early or late, seconds; late also by what the machine is busy with.
OFF_S = 1


class Wall:
    """The clock on the wall of one machine, which may be set to anything. Time passes there as it does everywhere."""

    def __init__(self, file):
        self.file = file
        self.environment = {
            "LD_PRELOAD": str(LIBRARY),
            "FAKETIME_TIMESTAMP_FILE": str(file),
            "FAKETIME_NO_CACHE": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        }
        self.set(0)

    def set(self, seconds):
        """So much before or behind the true time."""
        new = self.file.with_suffix(".new")
        new.write_text(f"{seconds:+d}\n")
        new.rename(self.file)


def held_while(house, sidecar, client, steps):
    """Two messages are held, the second of which is extended, while `steps` happen. Answers when the first came again; the second is
    acknowledged, and does not."""
    topic, group = house.topic_and_group("clocks")
    for name in ("holds", "waits"):
        client.call(
            "consumer",
            name=f"{name}-{topic}",
            group=group,
            topic=topic,
            filter="*",
            await_s=client.client.await_s,
        )
    for body in (b"ends", b"done"):
        client.call("send", name="p", topic=topic, body=base64.b64encode(body).decode())
    held, asked = {}, time.monotonic()
    while len(held) < 2:
        asked = min(asked, time.monotonic()) if held else time.monotonic()
        held |= {
            base64.b64decode(m["body"]): m["ref"]
            for m in client.receive(f"holds-{topic}", max=2, invisible_s=LEASE_S)
        }
    received = time.monotonic()
    client.call("change", name=f"holds-{topic}", ref=held[b"done"], invisible_s=EXTENDED_S)
    for step in steps:
        step()

    def again():
        return client.receive(f"waits-{topic}", max=2, invisible_s=EXTENDED_S)

    came = wait_for("the first comes again", LEASE_S + PATIENCE_S, again)
    at = time.monotonic()
    expect([base64.b64decode(m["body"]) for m in came] == [b"ends"], f"came again: {came}")
    expect(
        at - received >= LEASE_S - OFF_S,
        f"a lease of {LEASE_S} s ended after {at - received:.1f} s",
    )
    for name, ref in (("waits", came[0]["ref"]), ("holds", held[b"done"])):
        client.call("ack", name=f"{name}-{topic}", ref=ref)
    wait_for(
        lambda: f"all is done: {house.open_at_broker(topic, group)}",
        PATIENCE_S,
        lambda: house.open_at_broker(topic, group) == (0, 0),
    )
    return at - asked


def clocks_set_wrong(folder, kind, _mode):
    """Both machines' clocks go forward and back by an hour during a lease; then once more while broker and sidecar are off."""
    folder.mkdir(parents=True)
    broker_wall, sidecar_wall = Wall(folder / "broker-clock"), Wall(folder / "sidecar-clock")
    with House(
        folder / "house", sidecar=switch("on"), environment=broker_wall.environment
    ) as house:
        house.environment = sidecar_wall.environment
        sidecar = house.sidecar("a")
        client = house.client(kind, sidecar.endpoint)
        client.call("producer", name="p", topics=[])

        def steps(*settings):
            for broker_s, sidecar_s in settings:
                yield lambda: (
                    broker_wall.set(broker_s),
                    sidecar_wall.set(sidecar_s),
                    time.sleep(1.2),
                )

        def off(broker_s, sidecar_s):
            for program in (sidecar, house.broker):
                program.stop()
            broker_wall.set(broker_s)
            sidecar_wall.set(sidecar_s)
            for program in (house.broker, sidecar):
                program.start()

        took = [
            held_while(
                house,
                sidecar,
                client,
                steps((HOUR_S, 0), (0, HOUR_S), (-HOUR_S, -HOUR_S), (HOUR_S, -HOUR_S)),
            ),
            held_while(house, sidecar, client, [lambda: off(0, HOUR_S)]),
            held_while(house, sidecar, client, [lambda: off(HOUR_S, 0)]),
        ]
        late = max(took) - LEASE_S
        return Seen(
            note=f"leases of {LEASE_S} s ended after {', '.join(f'{s:.1f} s' for s in took)}; the latest {late:.1f} s late"
        )


if LIBRARY:
    row("clocks are set forward and back by an hour", seconds=50, modes=(BOTH,))(clocks_set_wrong)
