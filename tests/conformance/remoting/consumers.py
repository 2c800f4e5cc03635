"""Consumers of every kind that stay at work while their servers come and go."""

import contextlib
import itertools
import os
import pathlib
import subprocess
import threading
import time
from collections.abc import Iterable, Iterator

import packages
from harness.waiting import until

import remoting

KINDS = {
    "java44": ["push", "orderly", "broadcast", "pull"],
    "java4": ["push", "orderly", "broadcast", "pull", "lite"],
    "java5": ["push", "orderly", "broadcast", "pull", "lite"],
    "go": ["push"],
    "pypi": ["push"],
}
QUEUES, LIMIT_S = 2, 150
SEND_MESSAGE_V2 = 310


def command_of(client: str, address: str, names: list[str], home: pathlib.Path) -> list[str]:
    """Returns the command that runs the consumers of these topics."""
    if client == "go":
        return [*packages.go(), "member", address, *names]
    if client == "pypi":
        return [*packages.pypi("member.py"), address, *names]
    java, *options = packages.java(client, ["Members"], home)
    # The Netty of 4.4 needs these.
    opens = [f"--add-opens=java.base/{name}=ALL-UNNAMED" for name in ("java.nio", "sun.nio.ch")]
    return [java, *opens, *options, address, *names]


class Consumers:
    """Each consumer reads a topic of its own, `CLIENT-DOOR-KIND`, in a group of that name."""

    def __init__(self) -> None:
        self.topics: list[str] = []
        self.arrivals: dict[str, list[float]] = {}
        self.rounds = itertools.count()

    @contextlib.contextmanager
    def start(
        self, admin: remoting.Admin, client: str, door: tuple[str, str], home: pathlib.Path
    ) -> Iterator[None]:
        """Runs the consumers of one client, with the name server (label, address)."""
        label, address = door
        names = [f"{client}-{label}-{kind}" for kind in KINDS[client]]
        for name in names:
            admin.create_topic(name, queues=QUEUES)
            admin.create_group(name)
        self.topics += names
        # Without an address, a client would look for its name server on the internet.
        environment = os.environ | {"NAMESRV_ADDR": address, "HOME": str(home)}
        command, pipe = command_of(client, address, names, home), subprocess.PIPE
        with (
            open(home / f"{client}-{label}.err", "w") as errors,
            subprocess.Popen(
                command, env=environment, stdin=pipe, stdout=pipe, stderr=errors, text=True
            ) as process,
        ):
            reader = threading.Thread(target=self._read, args=[process.stdout])
            reader.start()
            try:
                yield
            finally:
                process.kill()
                reader.join()

    def _read(self, lines: Iterable[str]) -> None:
        for word in (word for line in lines for word in line.split()):
            if word in self.arrivals:
                self.arrivals[word].append(time.monotonic())

    def _send(self, broker: str, topics: Iterable[str], label: str) -> list[str]:
        bodies = []
        for topic, queue in itertools.product(topics, range(QUEUES)):
            body = f"{topic}/{queue}/{label}"
            self.arrivals[body] = []
            header = remoting.send_header(topic, remoting.run_id()) | {"e": queue}
            remoting.call(broker, SEND_MESSAGE_V2, header, body.encode(), timeout_s=LIMIT_S)
            bodies.append(body)
        return bodies

    def settle(self, broker: str) -> None:
        """Waits until all work, then leaves push consumers with finished, uncommitted messages."""
        # A broadcasting consumer starts at the end of each queue, whenever it gets there.
        waiting = {f"{topic}/{queue}" for topic in self.topics for queue in range(QUEUES)}
        end = time.monotonic() + LIMIT_S
        while waiting:
            assert time.monotonic() < end, f"no delivery from {sorted(waiting)}"
            self._send(broker, {one.split("/")[0] for one in waiting}, f"{next(self.rounds)}")
            time.sleep(2)
            waiting -= {body.rpartition("/")[0] for body, at in self.arrivals.items() if at}
        # Members that joined one after the other have balanced their queues by then.
        time.sleep(25)
        self.arrivals.clear()
        self._send(broker, [topic for topic in self.topics if topic.endswith("push")], "slow")
        self.pauses(broker)

    def pauses(self, broker: str) -> dict[str, float]:
        """Sends to every queue, and returns by topic the seconds until all has arrived."""
        began = time.monotonic()
        bodies = self._send(broker, self.topics, f"{next(self.rounds)}")

        def missing() -> list[str]:
            return [body for body in bodies if not self.arrivals[body]]

        until(lambda: f"{missing()} arrive", lambda: not missing(), LIMIT_S)
        pauses = dict.fromkeys(self.topics, 0.0)
        for body in bodies:
            topic = body.split("/")[0]
            pauses[topic] = max(pauses[topic], self.arrivals[body][0] - began)
        return pauses

    def repeated(self) -> list[str]:
        """Returns the messages that have run more than once."""
        return [body for body, times in self.arrivals.items() if len(times) > 1]
