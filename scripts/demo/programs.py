"""What both demos run: Waybill's programs, and a worker on RocketMQ's published Python client."""

import argparse
import contextlib
import importlib
import io
import os
import queue
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path += [str(ROOT / "scripts"), str(ROOT / "tests" / "conformance")]
servers = importlib.import_module("servers")

WORKER = ROOT / "examples" / "clients" / "worker.py"
LIMIT_S = 120


@dataclass(frozen=True)
class Event:
    """A worker has `started` or `finished` a message."""

    worker: str
    kind: str
    message_id: str


def waybill(command: str, address: str, text: str = "") -> str:
    """Runs a command with `text` as its input, and returns its output."""
    option = "endpoint" if command.startswith("message") else "broker"
    words = [servers.BIN / "waybill", *command.split(), f"--{option}={address}"]
    done = subprocess.run(words, input=text, capture_output=True, text=True, timeout=LIMIT_S)
    if done.returncode:
        sys.exit(done.stderr)
    return done.stdout


def wait_until(what: str, holds: Callable[[], bool], pause_s: float = 0.2) -> None:
    """Waits for the condition that `what` describes, and exits if it takes too long."""
    end = time.monotonic() + LIMIT_S
    while not holds():
        if time.monotonic() > end:
            sys.exit(f"expected within {LIMIT_S} s that {what}")
        time.sleep(pause_s)


class Workers:
    """Processes of the example worker, and what they report."""

    def __init__(self, python: Path) -> None:
        self.python = python
        self.processes: dict[str, subprocess.Popen[str]] = {}
        self.events: queue.Queue[Event] = queue.Queue()

    @contextlib.contextmanager
    def running(self, name: str, endpoint: str, is_quiet: bool = False) -> Iterator[None]:
        """Runs a worker, and kills it at the end. A quiet one prints no errors."""
        environment = os.environ | {"ROCKETMQ_ENDPOINTS": endpoint}
        with subprocess.Popen(
            [self.python, WORKER],
            env=environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL if is_quiet else None,
            text=True,
        ) as worker:
            self.processes[name] = worker
            threading.Thread(target=self.read, args=(name,), daemon=True).start()
            try:
                yield
            finally:
                worker.kill()

    def read(self, name: str) -> None:
        """Passes on a worker's events until its output is closed."""
        with contextlib.suppress(ValueError):
            for line in self.processes[name].stdout or ():
                kind, message_id, *_ = [*line.replace(",", "").split(), "", ""]
                if kind in ("started", "finished"):
                    self.events.put(Event(name, kind, message_id))

    def next_event(self) -> Event:
        """Waits until a worker starts or finishes a message."""
        try:
            return self.events.get(timeout=LIMIT_S)
        except queue.Empty:
            sys.exit(f"no worker started or finished a job for {LIMIT_S} s")


def main(description: str | None, show: Callable[[Path], None]) -> int:
    """Builds the programs, installs the client and runs a demo. Returns the exit code."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--built", action="store_true", help="take the binaries as they are")
    if not parser.parse_args().built:
        print("Building Waybill without optimisation; the first time takes minutes …")
        build = ["cargo", "build", "--locked", "--profile", "demo"]
        build += [f"--package={name}" for name in ("waybill", "waybill-broker", "waybill-sidecar")]
        if subprocess.run(build, cwd=ROOT).returncode:
            return 1
        vars(servers)["BIN"] = ROOT / "target" / "demo"
    print("Installing RocketMQ's Python client from PyPI, unless it is there …")
    python = importlib.import_module("environment").python()
    try:
        show(python)
    except servers.ServerError as error:
        print(error, file=sys.stderr)
        return 1
    return 0
