"""The servers that the remoting clients run against, on free loopback ports."""

import contextlib
import dataclasses
import json
import pathlib
from collections.abc import Iterator

from apache import PATIENT, Apache
from harness import ports, servers

import remoting

Fields = dict[str, object]

SUCCESS, NOT_SUPPORTED, UNAVAILABLE, NO_PERMISSION, INVALID = 0, 3, 14, 16, 29
SEND, SEND_V2, PULL, HEART_BEAT, ROUTE, MAX_OFFSET = 10, 310, 11, 34, 105, 30
FIRST: Fields = {"bname": "broker-0"}
# The name servers of a Waybill.
DOORS = ["broker", "sidecar"]

# Each user's secret key is its name followed by "-secret".
USERS: dict[str, Fields] = {
    "root": {"superUser": True},
    "former": {"superUser": True, "enabled": False},
    "app": {"permissions": [{"topic": "*", "actions": ["PUB", "SUB"]}, {"group": "*"}]},
    "writer": {"permissions": [{"topic": "ports-own*", "actions": ["PUB"]}]},
    "reader": {
        "permissions": [{"topic": "ports-own*", "actions": ["SUB"]}, {"group": "ports-own*"}]
    },
}
QUICK_CHECKS = {"transactionTimeOut": 1000, "transactionCheckInterval": 2000}


@dataclasses.dataclass
class Cluster:
    """Addresses: `brokers` by name, and `name_servers` by the label that reports show."""

    brokers: dict[str, str]
    name_servers: dict[str, str]
    grpc: str = ""


def keys(user: str) -> Fields:
    """Returns a user's credentials."""
    return {"accessKey": user, "secretKey": f"{user}-secret"}


def signed(user: str, fields: Fields, body: bytes = b"") -> Fields:
    """Adds the user's signature."""
    return remoting.signed(user, f"{user}-secret", fields, body)


def connect(address: str) -> remoting.Connection:
    """Opens a connection that tolerates a busy machine."""
    host, _, port = address.rpartition(":")
    return remoting.Connection(host, int(port), timeout_s=60)


def call(address: str, code: int, fields: Fields, body: bytes = b"") -> remoting.Frame:
    """Sends a request as the super user, and raises an error unless it succeeds."""
    return remoting.call(address, code, signed("root", fields, body), body, timeout_s=60)


def create_topic(cluster: Cluster, name: str, queues: int = 4) -> None:
    """Creates a topic on every broker."""
    header = remoting.topic_header(name, "MIXED", queues)
    for address in cluster.brokers.values():
        call(address, remoting.UPDATE_AND_CREATE_TOPIC, header)


def write_users(folder: pathlib.Path, users: dict[str, Fields]) -> Fields:
    """Writes the users file, and returns the settings that turn access control on."""
    file = folder / "users.yaml"
    file.write_text(json.dumps({"users": [keys(name) | user for name, user in users.items()]}))
    return {"authenticationEnabled": "true", "authorizationEnabled": "true", "usersFilePath": file}


@contextlib.contextmanager
def waybill(
    folder: pathlib.Path, size: int, guarded: bool = False, **more: object
) -> Iterator[Cluster]:
    """Runs brokers that know each other, and a sidecar that demands credentials.

    `guarded` brokers demand them too. `more` are further settings of the brokers.
    """
    access = write_users(folder, USERS)
    if guarded:
        access["brokerCredentialsPath"] = servers.configuration(folder / "root.yaml", keys("root"))
        more |= access
    brokers = {f"broker-{number}": ports.address(vip=True) for number in range(size)}
    everyone = ";".join(brokers.values())
    with contextlib.ExitStack() as stack:
        for name, address in brokers.items():
            broker = {
                "brokerName": name,
                "clusterBrokers": everyone,
                "vipChannelEnabled": "true",
                "autoCreateTopicEnable": "true",
                "autoCreateSubscriptionGroup": "true",
            }
            settings = broker | QUICK_CHECKS | more
            stack.enter_context(servers.broker(folder / name, address, **settings))
        port = ports.port()
        sidecar = {
            "remotingListenPort": port,
            # Remoting consumers must be renewed regardless.
            "enableGrpcChannelReceiptHandleRenew": "false",
        }
        grpc = stack.enter_context(servers.sidecar(folder, everyone, **sidecar | access)).address
        doors = {"broker": brokers["broker-0"], "sidecar": f"127.0.0.1:{port}"}
        yield Cluster(brokers, doors, grpc)


@contextlib.contextmanager
def standalone(folder: pathlib.Path, **more: object) -> Iterator[Cluster]:
    """Runs `waybill standalone` with access control. `more` are further settings of its sidecar."""
    port = ports.port()
    sidecar = write_users(folder, USERS) | {"remotingListenPort": port} | more
    broker = {"brokerName": "broker-0"} | QUICK_CHECKS
    with servers.standalone(folder, broker=broker, sidecar=sidecar) as found:
        doors = {"broker": found["broker"], "sidecar": f"127.0.0.1:{port}"}
        yield Cluster({"broker-0": found["broker"]}, doors, found["endpoint"])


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
