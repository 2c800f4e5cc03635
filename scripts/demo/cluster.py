"""A broker and its sidecars with their default settings, on free loopback ports."""

import contextlib
import tempfile
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from programs import LIMIT_S, servers, waybill


def free_address() -> str:
    """Returns a loopback address that nobody else gets."""
    return f"127.0.0.1:{servers.free_ports(1)[0]}"


class Program:
    """A broker or a sidecar, with a folder of its own."""

    def __init__(self, name: str, folder: Path, options: list[str]) -> None:
        self.address = free_address()
        self.admin = free_address()
        ports = ["--listen", self.address, "--admin-listen", self.admin]
        self.server = servers.Server(name, [*options, *ports], folder)

    def wait_ready(self) -> None:
        """Waits until the process serves requests."""
        self.server.wait_ready(self.admin)

    def kill(self) -> None:
        """Ends the process with SIGKILL, if it still runs."""
        self.server.process.kill()
        self.server.process.wait()
        self.server.process.stdout.close()

    def replace(self) -> None:
        """Starts a new process at the same address, as Kubernetes does after a crash."""
        self.server.start()
        self.wait_ready()

    def count(self, metric: str, label: str = "") -> int:
        """Returns the sum of a metric's series, or of those that have this label."""
        with urllib.request.urlopen(f"http://{self.admin}/metrics", timeout=LIMIT_S) as page:
            lines = page.read().decode().splitlines()
        series = [line for line in lines if line.startswith(metric) and label in line]
        return sum(int(float(line.split()[-1])) for line in series)


class Cluster:
    """One broker with the topic `orders`, and the sidecars that were started for it."""

    def __init__(self, folder: Path, stack: contextlib.ExitStack) -> None:
        self.folder = folder
        self.stack = stack
        options = ["--store", str(folder / "data"), "--host", "127.0.0.1"]
        self.broker = self.start("waybill-broker", folder, options)
        waybill("topic create orders", self.broker.address)

    def start(self, name: str, folder: Path, options: list[str]) -> Program:
        """Starts a program that ends with the cluster."""
        program = Program(name, folder, options)
        self.stack.callback(program.kill)
        program.wait_ready()
        return program

    def start_sidecar(self, settings: dict[str, int]) -> Program:
        """Starts a sidecar with these keys in its configuration file."""
        folder = Path(tempfile.mkdtemp(dir=self.folder))
        options = ["--config", str(servers.patient(folder, settings))]
        options += ["--namesrv-addr", self.broker.address]
        return self.start("waybill-sidecar", folder, options)


@contextlib.contextmanager
def new_cluster() -> Iterator[Cluster]:
    """Runs a cluster, and removes its processes and files at the end."""
    with tempfile.TemporaryDirectory(prefix="waybill-") as folder, contextlib.ExitStack() as stack:
        yield Cluster(Path(folder), stack)
