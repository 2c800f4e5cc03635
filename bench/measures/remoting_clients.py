"""Apache's Java client at Waybill's broker and at Apache's, and idle pull consumers."""

import contextlib
import functools
import os
import pathlib
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from typing import Any

from measures import against
from measures.limit import Report, Stage
from rig import idle_pulls, load, paths, peers, usage
from rig.effort import Effort
from rig.rows import Bar, Row

sys.path.append(str(paths.ROOT / "tests" / "conformance" / "remoting"))

import packages  # noqa: E402

NAME = "load"
WAKES = 200


class Client:
    """One JVM loads all servers, so that its code is equally warm for each."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process

    def ask(self, server: Any, what: str, number: int) -> Iterator[list[float]]:
        """Yields the figures of each line that a command of Load.java prints."""
        server.await_routes()
        command = f"{what} {server.admin.name_servers[0]} {number}"
        print(command, file=self.process.stdin, flush=True)
        for line in self.process.stdout or ():
            match line.split():
                case ["figures", *figures]:
                    yield [*map(float, figures)]
                case ["done"]:
                    return
        raise load.LoadError(f"the Java client ended during `{command}`")

    def measure(self, what: str, seconds: int, server: Any) -> Report:
        """Returns a report like that of `load.run`. The server's CPU is that of its broker."""
        pids = (server.pids["broker"], self.process.pid)
        first, last = [
            [*counts, time.monotonic(), usage.Machine.now().busy_s, *map(usage.cpu_seconds, pids)]
            for counts in self.ask(server, what, seconds)
        ]
        spent = (b - a for a, b in zip(first, last, strict=True))
        done, failed, took, machine_s, server_s, client_s = spent
        memory = usage.resident_mib(pids[0]) * 2**20
        return {
            "peer": server.name,
            "messages": done,
            "messagesPerSecond": done / took,
            "server": {"cpuSeconds": server_s, "residentBytesAfter": memory},
            "clientCores": client_s / took,
            "latenciesMs": {},
            "errors": {"failed": failed} if failed else {},
            "others": max(0.0, (machine_s - server_s - client_s) / took),
        }


@contextlib.contextmanager
def client(namesrv: str) -> Iterator[Client]:
    """Runs the JVM. Without a name server in its environment, it would look for one on the web."""
    with tempfile.TemporaryDirectory(prefix="waybill-") as home:
        java = packages.java("java5", ["Load"], pathlib.Path(home))
        # A load generator needs the optimising compiler.
        with subprocess.Popen(
            [word for word in java if word != "-XX:TieredStopAtLevel=1"],
            env=os.environ | {"NAMESRV_ADDR": namesrv},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        ) as process:
            try:
                usage.go_first(process.pid)
                yield Client(process)
            finally:
                process.kill()


def speed(effort: Effort, both: list[Any]) -> Stage:
    """Measures sends, pulls, and how soon a send wakes a waiting pull."""
    rows, raw, waits = [], {}, {}
    for server in both:
        server.create(NAME, NAME)
    with client(both[0].admin.name_servers[0]) as java:
        for what in ("send", "pull"):
            measure = functools.partial(java.measure, what, effort.send_s // 2)
            raw[what] = against.alternate(effort.rounds, both, measure, effort.warm_s)
            # The client limits the rate, so the servers differ in the CPU time that it costs them.
            name = f"remoting: {what}"
            rows += against.throughput(
                name, raw[what], True, f"{what}s", least_rate=1, most_cpu=0.5
            )
            cores = against.both(raw[what], lambda report: report["clientCores"])
            rows.append(Row(f"remoting: {what}, the client's own CPU", "cores", cores[0], cores[1]))
        for server in both:
            with against.paused([other for other in both if other is not server]):
                # The first half warms up.
                figures = [*java.ask(server, "wake", 2 * WAKES)][WAKES:]
            waits[server.name] = [sorted(ms for [ms] in figures)[WAKES * 99 // 100]]
    name = "remoting: from a send to a waiting pull, p99"
    return [*rows, Row(name, "ms", waits["Waybill"], waits.get("Apache"), Bar(5))], raw


def idle(effort: Effort, programs: pathlib.Path = paths.RELEASE) -> Stage:
    """Measures a broker whose pull consumers each have a connection and a waiting pull."""
    with peers.broker("Waybill", "async", programs=programs) as server:
        percent, kib = idle_pulls.measure(server.endpoint, server.pids["broker"], effort.consumers)
    name = f"pulls: {effort.consumers:,} idle consumers"
    rows = [
        Row(f"{name}, CPU", "% of a core", [percent], None, Bar(2)),
        Row(f"{name}, memory each", "KiB", [kib], None, Bar(10)),
    ]
    return rows, {}
