"""Real brokers and sidecars, and a caller that opens a connection for each call, as curl does."""

import contextlib
import json
import socket
from pathlib import Path
from typing import Any

from harness import LIMIT_S, servers
from harness.command import WAYBILL, run
from harness.servers import fetch


class Caller:
    """Calls a broker or a sidecar, which is killed when the stack ends."""

    def __init__(self, stack: contextlib.ExitStack, server: servers.Node) -> None:
        self.server, self.address = server, server.address
        stack.callback(server.kill)

    def call(self, path: str, body: Any = None, status: int = 200, **headers: str) -> Any:
        """Returns the JSON of an answer that must have this status."""
        text = json.dumps(body).encode() if isinstance(body, dict) else body
        got, answer = fetch(self.address, f"/v1/{path}", text, **headers)
        assert got == status, f"{path[:80]}: {got} {answer[:500]!r}"
        return json.loads(answer)

    def begin(self, text: str) -> socket.socket:
        """Writes the start of a request."""
        connection = socket.create_connection(tuple(self.address.split(":")), LIMIT_S)
        connection.sendall(text.encode())
        return connection


class Cluster:
    """Brokers, and a first sidecar."""

    def __init__(
        self, stack: contextlib.ExitStack, folder: Path, brokers: int = 1, **settings: Any
    ) -> None:
        self.stack, self.folder, self.sidecars = stack, folder, 0
        names = [f"broker-{number}" for number in range(brokers)]
        self.brokers = [
            Caller(stack, servers.broker(folder / it, brokerName=it, **settings)) for it in names
        ]
        self.sidecar = self.add_sidecar()

    def add_sidecar(self, **settings: object) -> Caller:
        self.sidecars += 1
        folder = self.folder / f"sidecar-{self.sidecars}"
        brokers = ";".join(broker.address for broker in self.brokers)
        return Caller(self.stack, servers.sidecar(folder, brokers, **settings))

    def admin(self, line: str) -> None:
        for broker in self.brokers:
            run(WAYBILL, *line.split(), "--broker", broker.address)

    def grpc(self, line: str) -> str:
        return run(WAYBILL, *line.split(), "--endpoint", self.sidecar.address)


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
