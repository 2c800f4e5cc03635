"""Runs programs of the last release and of today on loopback, with one folder for their data."""

import contextlib
import subprocess
from pathlib import Path

from harness import command, ports, servers

NEW = command.WAYBILL.parent


class Site:
    """One broker and one sidecar, whose addresses outlast their processes."""

    def __init__(self, stack: contextlib.ExitStack, folder: Path) -> None:
        self.stack, self.folder = stack, folder
        self.broker, self.endpoint = ports.address(), ports.address()
        variables = {"WAYBILL_CLUSTER": self.broker, "WAYBILL_ENDPOINT": self.endpoint}
        self.context = {"cwd": folder, "env": variables}

    def start_broker(self, programs: Path) -> servers.Node:
        """Returns a ready broker, or raises ServerError."""
        settings = {"brokerName": "b", "mappedFileSizeCommitLog": 8 << 20}
        broker = servers.broker(self.folder, self.broker, programs, **settings)
        self.stack.callback(broker.kill)
        return broker

    def start_sidecar(self, programs: Path) -> servers.Node:
        """Returns a ready sidecar."""
        sidecar = servers.sidecar(self.folder, self.broker, self.endpoint, programs)
        self.stack.callback(sidecar.kill)
        return sidecar

    def spawn(self, programs: Path, line: str, *more: str) -> subprocess.Popen[str]:
        """Starts a command that runs on. Its output goes to commands.log."""
        words = [programs / "waybill", *line.split(), *more]
        with (self.folder / "commands.log").open("a") as log:
            process = command.running(*words, stdout=log, stderr=log, **self.context)
            return self.stack.enter_context(process)

    def ok(self, programs: Path, line: str) -> str:
        """Returns the output of a command that must succeed."""
        return command.run(programs / "waybill", *line.split(), **self.context)

    def read(self, name: str) -> str:
        """Returns a file of the folder, which may not exist yet."""
        path = self.folder / name
        return path.read_text() if path.exists() else ""
