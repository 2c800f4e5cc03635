"""The servers that the remoting clients run against, on free loopback ports."""

import contextlib
import dataclasses
import json
import pathlib
from collections.abc import Iterator

import servers
from apache import PATIENT, Apache, free_ports

USER = {
    "accessKey": "app",
    "secretKey": "app-secret",
    "permissions": [{"topic": "*", "actions": ["PUB", "SUB"]}, {"group": "*"}],
}
READER = {
    "accessKey": "reader",
    "secretKey": "reader-secret",
    "permissions": [{"topic": "ports-own", "actions": ["SUB"]}, {"group": "ports-own"}],
}
QUICK_CHECKS = {"transactionTimeOut": 1000, "transactionCheckInterval": 2000}


@dataclasses.dataclass
class Cluster:
    """Addresses: `brokers` by name, and `name_servers` by the label that reports show."""

    brokers: dict[str, str]
    name_servers: dict[str, str]


@contextlib.contextmanager
def waybill(folder: pathlib.Path, size: int) -> Iterator[Cluster]:
    """Runs up to three brokers that know each other, and a sidecar that demands credentials."""
    ports = iter(servers.free_ports(size + 2))
    # Eight ports from here on are free, and each broker also takes its port minus 2.
    base = free_ports()["namesrv"]
    steps = enumerate([2, 3, 6][:size])
    brokers = {f"broker-{number}": f"127.0.0.1:{base + step}" for number, step in steps}
    everyone = ";".join(brokers.values())
    with contextlib.ExitStack() as stack:

        def start(program: str, name: str, listen: str, settings: dict[str, object]) -> None:
            own, admin = folder / name, f"127.0.0.1:{next(ports)}"
            own.mkdir()
            file = servers.configuration(own / "config.yaml", settings)
            options = ["--config", file, "--listen", listen, "--admin-listen", admin]
            server = servers.Server(program, options, own)
            stack.enter_context(servers.stopping(server))
            server.wait_ready(admin)

        for name, address in brokers.items():
            broker = {
                "brokerName": name,
                "storePathRootDir": folder / name / "data",
                "clusterBrokers": everyone,
                "vipChannelEnabled": "true",
                "autoCreateTopicEnable": "true",
                "autoCreateSubscriptionGroup": "true",
            }
            start("waybill-broker", name, address, broker | QUICK_CHECKS)
        users, port = folder / "users.yaml", next(ports)
        users.write_text(json.dumps({"users": [USER, READER]}))
        sidecar = {
            "namesrvAddr": everyone,
            "remotingListenPort": port,
            "authenticationEnabled": "true",
            "authorizationEnabled": "true",
            "usersFilePath": users,
        }
        start("waybill-sidecar", "sidecar", "127.0.0.1:0", sidecar | servers.PATIENT)
        yield Cluster(brokers, {"broker": brokers["broker-0"], "sidecar": f"127.0.0.1:{port}"})


@contextlib.contextmanager
def standalone() -> Iterator[Cluster]:
    """Runs `waybill standalone` with its defaults."""
    with servers.standalone() as server:
        yield Cluster({"broker-a": server["broker"]}, {"standalone": server["broker"]})


@contextlib.contextmanager
def apache() -> Iterator[Cluster]:
    """Runs Apache's name server and broker, to show what clients are used to."""
    settings = {"enablePropertyFilter": "true", "traceTopicEnable": "true"} | QUICK_CHECKS
    server = Apache(
        recall=True,
        broker_set=settings | PATIENT,
        java_options=["-XX:TieredStopAtLevel=1"],
        detached=False,
    )
    try:
        server.up(proxy=False)
        yield Cluster({"broker-a": server.broker}, {"apache": server.namesrv})
    finally:
        server.down()
