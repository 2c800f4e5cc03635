"""Real brokers and sidecars, and a caller that opens a connection for each call, as curl does."""

import contextlib
import http.client
import json
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[3]
sys.path += [str(ROOT / "scripts"), str(ROOT / "tests" / "conformance")]
import servers  # noqa: E402

LIMIT_S = 60


def until(what: str, condition: Callable[[], Any]) -> Any:
    """Returns the first true value of the condition."""
    end = time.monotonic() + LIMIT_S
    while not (found := condition()):
        assert time.monotonic() < end, f"never: {what}"
        time.sleep(0.02)
    return found


def run(*words: object, **options: Any) -> str:
    """Returns the output of a command that must succeed."""
    options = {"capture_output": True, "text": True, "timeout": LIMIT_S} | options
    done = subprocess.run([str(word) for word in words], **options)
    assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
    return done.stdout


def fetch(address: str, path: str, body: Any = None, **headers: str) -> tuple[int, bytes]:
    """Makes a POST, or without a body a GET."""
    with contextlib.closing(http.client.HTTPConnection(address, timeout=LIMIT_S)) as connection:
        connection.request("GET" if body is None else "POST", path, body, headers)
        answer = connection.getresponse()
        return answer.status, answer.read()


class Part:
    """A broker or a sidecar, killed when the stack ends."""

    def __init__(self, stack: contextlib.ExitStack, name: str, **settings: object) -> None:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="waybill-")))
        self.port, admin = servers.free_ports(2)
        self.address, self.admin = f"127.0.0.1:{self.port}", f"127.0.0.1:{admin}"
        options = ["--listen", self.address, "--admin-listen", self.admin]
        if name == "sidecar":
            options += ["--config", servers.patient(folder, settings)]
        else:
            options += ["--store", folder / "data", "--host", "127.0.0.1", "--name", name]
        self.server = servers.Server(f"waybill-{name.split('-')[0]}", options, folder)
        stack.callback(self.kill)
        self.server.wait_ready(self.admin)

    def kill(self) -> None:
        self.server.process.kill()
        self.server.process.wait()
        self.server.process.stdout.close()

    def restart(self) -> None:
        self.server.start()
        self.server.wait_ready(self.admin)

    def call(self, path: str, body: Any = None, status: int = 200, **headers: str) -> Any:
        """Returns the JSON of an answer that must have this status."""
        text = json.dumps(body).encode() if isinstance(body, dict) else body
        got, answer = fetch(self.address, f"/v1/{path}", text, **headers)
        assert got == status, f"{path[:80]}: {got} {answer[:500]!r}"
        return json.loads(answer)

    def begin(self, text: str) -> socket.socket:
        """Writes the start of a request."""
        connection = socket.create_connection(("127.0.0.1", self.port), LIMIT_S)
        connection.sendall(text.encode())
        return connection

    def metric(self, name: str) -> float:
        """Returns the sum of the series that begin so."""
        lines = fetch(self.admin, "/metrics")[1].decode().splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(name))


class Cluster:
    """Brokers, and a first sidecar."""

    def __init__(self, stack: contextlib.ExitStack, brokers: int = 1) -> None:
        self.stack = stack
        self.brokers = [Part(stack, f"broker-{number}") for number in range(brokers)]
        self.sidecar = self.add_sidecar()

    def add_sidecar(self, **settings: object) -> Part:
        brokers = ";".join(broker.address for broker in self.brokers)
        return Part(self.stack, "sidecar", namesrvAddr=brokers, **settings)

    def admin(self, line: str) -> None:
        for broker in self.brokers:
            run(servers.BIN / "waybill", *line.split(), "--broker", broker.address)

    def grpc(self, line: str) -> str:
        return run(servers.BIN / "waybill", *line.split(), "--endpoint", self.sidecar.address)


class Queue:
    """A new topic and a new group of one name."""

    def __init__(self, cluster: Cluster, name: str, topic: str = "", group: str = "") -> None:
        cluster.admin(f"topic create {name} {topic}")
        cluster.admin(f"group create {name} {group}")
        self.sidecar = cluster.sidecar
        self.messages, self.group = f"topics/{name}/messages", f"topics/{name}/groups/{name}"

    def send(self, body: str = "x", **fields: object) -> str:
        return self.sidecar.call(self.messages, {"body": body, **fields})["messageId"]

    def send_list(self, messages: list[Any]) -> Any:
        return self.sidecar.call(f"{self.messages}/batch", {"messages": messages})["results"]

    def receive(self, **fields: object) -> Any:
        return self.sidecar.call(f"{self.group}/receive", fields)["messages"]

    def report(self, verb: str, job: Any, status: int = 200, **fields: object) -> Any:
        return self.sidecar.call(f"leases/{job['receiptHandle']}/{verb}", fields, status)

    def status(self, name: str) -> Any:
        return self.sidecar.call(f"{self.group}/jobs/{name}")

    def finish(self, count: int) -> list[str]:
        """Receives and acknowledges jobs one by one, and returns their bodies."""
        bodies = []
        for _ in range(count):
            (job,) = self.receive()
            self.report("ack", job)
            bodies.append(job["body"])
        return bodies


def codes(results: Any) -> list[str]:
    """Returns the code of each entry of a list."""
    return [result["error"]["code"] if "error" in result else "OK" for result in results]
