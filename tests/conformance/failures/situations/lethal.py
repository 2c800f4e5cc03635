"""A message that kills its consumers, or that they cannot read, takes no other along."""

import base64
import random
from collections.abc import Callable
from pathlib import Path

from house import PATIENCE_S, Client, House, expect, wait_for
from rows import BOTH, Seen, row
from steps import Scene, bodies, encode

HEALTHY = 49


def is_over(scene: Scene) -> bool:
    return scene.dead_letters() > 0 and scene.unfinished() == 0


def run_push(scene: Scene, client: Client) -> None:
    # The client may die before it answers.
    names = {"name": "c", "group": scene.group, "topic": scene.topic}
    client.start("push", filter="*", fail_attempts=0, threads=1, dies_of=encode("lethal"), **names)
    wait_for(
        lambda: f"the client dies or finishes {scene.unfinished():.0f} messages",
        4 * PATIENCE_S,
        lambda: client.process.poll() is not None or is_over(scene),
        every=0.5,
    )


def run_simple(scene: Scene, client: Client) -> None:
    """Its leases are shorter than the time in which the broker gives up on a client."""

    def work() -> bool:
        for message in client.receive("c", max=32, invisible_s=20):
            if bodies([message]) == ["lethal"]:
                client.kill()
                return True
            client.call("ack", name="c", ref=message["ref"])
        return is_over(scene)

    scene.start_simple(client)
    wait_for("the client dies or finishes", 4 * PATIENCE_S, work)


def crash_loop(house: House, kind: str, run: Callable[[Scene, Client], None], retries: int) -> Seen:
    """Restarts a consumer until the group has finished all messages."""
    scene = Scene(house, "python", retry_max_times=retries)
    for body in ["lethal", *map(str, range(HEALTHY))]:
        scene.send(body)
    deaths = 0
    while not is_over(scene):
        client = house.client(kind, scene.sidecar.endpoint)
        run(scene, client)
        deaths += client.process.poll() is not None
        expect(deaths <= retries + 2, f"{deaths} clients died")
    expect(scene.dead_letters() == 1, f"{scene.dead_letters():.0f} dead letters")
    house.admin.create_group("readers")
    scene.client.push("c", "readers", f"%DLQ%{scene.group}")
    letter = scene.wait_for_runs(1)[0]
    expect(bodies([letter]) == ["lethal"], f"the dead letter is {letter}")
    expect(letter["properties"].get("HOLDER_DEATHS") == str(deaths), f"{deaths} deaths: {letter}")
    return Seen(note=f"{HEALTHY} done, one dead letter after {deaths} deaths")


@row("a lethal message, three brokers", seconds=50, modes=(BOTH,), soak=("node", "java"))
def on_three_brokers(folder: Path, kind: str, mode: str) -> Seen:
    with House(folder) as house:
        house.add_brokers(2)
        return crash_loop(house, kind, run_push, retries=2)


@row("a lethal message, simple consumers", seconds=60, modes=(BOTH,))
def with_simple_consumers(folder: Path, kind: str, mode: str) -> Seen:
    with House(folder) as house:
        return crash_loop(house, kind, run_simple, retries=1)


@row("a lethal message, default settings", (), 170, (BOTH,), soak=("python",))
def with_defaults(folder: Path, kind: str, mode: str) -> Seen:
    with House(folder) as house:
        return crash_loop(house, kind, run_push, retries=16)


def oversized(folder: Path, kind: str, push: bool) -> Seen:
    """The Node client reads at most 4 MiB."""
    limit = {"maxMessageSize": 8 << 20}
    with House(folder, limit, limit) as house:
        scene = Scene(house, kind, retry_max_times=1, retry_ms=[1000])
        large = base64.b64encode(random.randbytes(5 << 20)).decode()
        for n in range(20):
            scene.send(str(n))
            if n == 9:
                large_id = scene.client.call("send", name="p", topic=scene.topic, body=large)["id"]
        seen = []

        def work() -> bool:
            for message in [] if push else scene.client.receive("c", max=32, invisible_s=600):
                seen.append(message)
                scene.client.call("ack", name="c", ref=message["ref"])
            return is_over(scene)

        (scene.start_push if push else scene.start_simple)()
        wait_for(lambda: f"{scene.unfinished():.0f} more are done", 2 * PATIENCE_S, work, every=0.2)
        attempts = [message["attempt"] for message in (scene.client.events("c") if push else seen)]
        expect(attempts == [1] * 20, f"attempts of the small messages: {attempts}")
        expect(scene.dead_letters() == 1, f"{scene.dead_letters():.0f} dead letters")
        expect(scene.sidecar.has_logged(large_id, "size limit"), "the log does not name it")
        return Seen()


@row("an oversized message, push consumer", ("node",), 20, (BOTH,))
def oversized_for_push(folder: Path, kind: str, mode: str) -> Seen:
    return oversized(folder, kind, push=True)


@row("an oversized message, simple consumer", ("node",), 20, (BOTH,))
def oversized_for_simple(folder: Path, kind: str, mode: str) -> Seen:
    return oversized(folder, kind, push=False)
