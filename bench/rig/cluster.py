"""Brokers behind one sidecar, with or without access control and TLS."""

import contextlib
import json
import pathlib
import secrets
import subprocess
import tempfile
from collections.abc import Iterator
from typing import Any

from rig import paths, peers

import servers

Settings = dict[str, Any]


class Guards:
    """The files of a cluster with access control and TLS, and the settings that name them."""

    def __init__(self, folder: pathlib.Path) -> None:
        self.secret = secrets.token_hex(16)
        cert, key, users, own = (folder / name for name in ("crt", "key", "users", "credentials"))
        subprocess.run(
            ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=bench"]
            + ["-addext", "subjectAltName=IP:127.0.0.1", "-keyout", str(key), "-out", str(cert)]
            + ["-addext", "basicConstraints=critical,CA:FALSE"],
            check=True,
            capture_output=True,
        )
        admin = {"accessKey": "admin", "secretKey": self.secret}
        rights = [{"topic": "bench-*", "actions": ["PUB", "SUB"]}, {"group": "bench-*"}]
        client = {"accessKey": "client", "secretKey": self.secret, "permissions": rights}
        users.write_text(json.dumps({"users": [admin | {"superUser": True}, client]}))
        own.write_text(json.dumps(admin))
        both: Settings = {"authenticationEnabled": True, "authorizationEnabled": True}
        both["usersFilePath"] = str(users)
        self.broker = both | {"tlsServerCertPath": str(cert), "tlsServerKeyPath": str(key)}
        self.sidecar = both | {"tlsEnable": True, "tlsClientTrustCertPath": str(cert)}
        self.sidecar["brokerCredentialsPath"] = str(own)

    def command(self, user: str) -> list[str]:
        """Returns the words that run `waybill` as this user."""
        keys = [f"WAYBILL_ACCESS_KEY={user}", f"WAYBILL_SECRET_KEY={self.secret}"]
        return ["env", *keys, str(paths.RELEASE / "waybill")]


class Guarded(peers.Peer):
    """A cluster whose load is signed by a user with few rights, and goes over TLS."""

    def __init__(self, endpoint: str, pids: dict[str, int], brokers: str, guards: Guards) -> None:
        super().__init__("Waybill", endpoint, pids, brokers)
        self.guards, self.generator = guards, guards.command("client")
        self.at = ["--endpoint", endpoint, "--tls"]

    def create(
        self, topic: str, group: str | None = None, message_type: str = "NORMAL", **_: Any
    ) -> None:
        """Creates a normal topic and a default group, as the super user."""
        commands = [["topic", "create", topic, f"--queues={self.queues}"]]
        commands += [["group", "create", group]] if group else []
        for broker in self.admin.brokers:
            for command in commands:
                words = [*self.guards.command("admin"), *command, f"--broker={broker}"]
                subprocess.run(words, check=True, stdout=subprocess.DEVNULL)


@contextlib.contextmanager
def cluster(flush: str, brokers: int = 1, is_guarded: bool = False) -> Iterator[peers.Peer]:
    """Runs brokers, and a sidecar like that of a Proxy, with room for many connections."""
    with tempfile.TemporaryDirectory(prefix="waybill-") as root, contextlib.ExitStack() as stack:
        ports = iter(f"127.0.0.1:{port}" for port in servers.free_ports(2 * brokers + 2))
        guards = Guards(pathlib.Path(root)) if is_guarded else None
        pids, addresses = {}, []

        def start(name: str, program: str, settings: Settings, options: list[str]) -> str:
            folder, address, admin = pathlib.Path(root) / name, next(ports), next(ports)
            folder.mkdir()
            (config := folder / "config.json").write_text(json.dumps(settings))
            common = [f"--config={config}", f"--listen={address}", f"--admin-listen={admin}"]
            server = peers.Server(program, [*options, *common], folder)
            stack.enter_context(servers.stopping(server))
            server.wait_ready(admin)
            pids[name] = server.process.pid
            return address

        settings: Settings = {"popPollingSize": 100_000, **(guards.broker if guards else {})}
        for name in (f"broker-{number}" for number in range(brokers)):
            options = [f"--name={name}", f"--store={root}/{name}/data", f"--flush={flush}"]
            options.append("--host=127.0.0.1")
            addresses.append(start(name, "waybill-broker", settings, options))
        settings = {"grpcMaxConnections": 100_000, **peers.PROXY}
        settings |= guards.sidecar if guards else {}
        options = [f"--namesrv-addr={';'.join(addresses)}"]
        endpoint = start("sidecar", "waybill-sidecar", settings, options)
        if guards:
            yield Guarded(endpoint, pids, ",".join(addresses), guards)
        else:
            yield peers.Peer("Waybill", endpoint, pids, ",".join(addresses))
