"""A Waybill and a Prometheus on loopback, which end with their stack."""

import contextlib
import json
import os
import re
import shutil
import subprocess
import threading
import time
import urllib.parse
import urllib.request
from collections.abc import Callable
from pathlib import Path

from servers import BIN, Server, configuration, free_ports, patient
from stages import ROOT

PROMETHEUS = shutil.which("prometheus") or shutil.which(ROOT / ".cache/tools/bin/prometheus")
FILES = ROOT / "charts" / "waybill" / "files"
# Every duration of the rules is divided by this, so a scrape of 30 s takes one.
FASTER = 30
MINUTE_S = 60 / FASTER
LIMIT_S = 90
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def end(process: subprocess.Popen[bytes]) -> None:
    process.kill()
    process.wait()


def until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + LIMIT_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.2)


class Waybill:
    """A broker and a sidecar. Prometheus labels both with `name` as their namespace."""

    def __init__(
        self, stack: contextlib.ExitStack, parent: Path, name: str, **settings: int
    ) -> None:
        self.stack, self.name, self.folder = stack, name, parent / name
        self.folder.mkdir()
        addresses = [f"127.0.0.1:{port}" for port in free_ports(4)]
        broker, endpoint, self.broker_admin, self.sidecar_admin = addresses
        self.environment = os.environ | {"WAYBILL_CLUSTER": broker, "WAYBILL_ENDPOINT": endpoint}
        file = configuration(self.folder / "broker.yaml", {"diskMaxUsedSpaceRatio": 100} | settings)
        self.broker = self.serve(
            "waybill-broker", self.broker_admin, "--config", file, "--listen", broker,
            "--store", self.folder / "data", "--host", "127.0.0.1", "--flush", "async",
        )
        self.serve(
            "waybill-sidecar", self.sidecar_admin, "--config", patient(self.folder),
            "--listen", endpoint, "--namesrv-addr", broker,
        )

    def serve(self, program: str, admin: str, *options: str | Path) -> Server:
        server = Server(program, [*options, "--admin-listen", admin], self.folder)
        self.stack.callback(end, server.process)
        server.wait_ready(admin)
        return server

    def run(self, line: str, text: str = "", may_fail: bool = False) -> bool:
        """Runs `waybill` with `text` as its input, and returns whether it has succeeded."""
        done = subprocess.run(
            [BIN / "waybill", *line.split()], input=text, env=self.environment,
            capture_output=True, text=True, timeout=LIMIT_S,
        )
        if done.returncode and not may_fail:
            raise RuntimeError(f"waybill {line}: {done.stderr}")
        return done.returncode == 0

    def send(self, topic: str, jobs: int, size: int = 1, may_fail: bool = False) -> bool:
        lines = "".join(os.urandom(size).hex()[:size] + "\n" for _ in range(jobs))
        return self.run(f"message send --topic {topic} --key job --lines", lines, may_fail)

    def work(self, name: str, script: str, concurrency: int = 1) -> subprocess.Popen[bytes]:
        """Starts a worker for the topic and the group of this name."""
        options = ["--topic", name, "--group", name, "--concurrency", str(concurrency)]
        worker = subprocess.Popen(
            [BIN / "waybill", "work", *options, "--", "sh", "-c", script], env=self.environment,
            stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
            cwd=self.folder,
        )
        self.stack.callback(end, worker)
        return worker

    def repeat(self, minutes: float, action: Callable[[], object]) -> None:
        stop = threading.Event()

        def loop() -> None:
            action()
            while not stop.wait(minutes * MINUTE_S):
                action()

        thread = threading.Thread(target=loop)
        thread.start()
        self.stack.callback(thread.join)
        self.stack.callback(stop.set)


def faster_rules() -> str:
    def shorten(found: re.Match[str]) -> str:
        seconds = int(found[2]) * {"s": 1, "m": 60, "h": 3600}[found[3]]
        return f"{found[1]}{seconds * 1000 // FASTER}ms"

    return re.sub(r"(for: |\[)(\d+)([smh])\b", shorten, (FILES / "alerts/waybill.yaml").read_text())


class Prometheus:
    """Evaluates the chart's rules on the labels that the chart's monitors would add."""

    def __init__(self, stack: contextlib.ExitStack, folder: Path, watched: list[Waybill]) -> None:
        def job(name: str, admin: Callable[[Waybill], str]) -> dict[str, object]:
            targets = [
                {"targets": [admin(one)], "labels": {"namespace": one.name, "pod": name}}
                for one in watched
            ]
            return {"job_name": name, "static_configs": targets}

        (folder / "rules.yaml").write_text(faster_rules())
        (folder / "prometheus.yaml").write_text(json.dumps({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": ["rules.yaml"],
            "scrape_configs": [
                job("waybill-broker", lambda one: one.broker_admin),
                job("waybill-proxy", lambda one: one.sidecar_admin),
            ],
        }))
        self.address = f"127.0.0.1:{free_ports(1)[0]}"
        stack.callback(end, subprocess.Popen([
            str(PROMETHEUS), f"--config.file={folder}/prometheus.yaml", "--log.level=error",
            f"--storage.tsdb.path={folder}/series", f"--web.listen-address={self.address}",
        ]))

        def sees_all() -> bool:
            with contextlib.suppress(OSError):
                return len(self.query("up == 1")) == 2 * len(watched)
            return False

        until("Prometheus scrapes every target", sees_all)

    def query(self, expression: str) -> list[dict[str, str]]:
        """Returns the labels of each series in the result."""
        url = f"http://{self.address}/api/v1/query?query={urllib.parse.quote(expression)}"
        with DIRECT.open(url, timeout=LIMIT_S) as answer:
            return [series["metric"] for series in json.load(answer)["data"]["result"]]
