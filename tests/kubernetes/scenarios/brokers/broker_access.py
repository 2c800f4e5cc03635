"""Brokers that demand credentials, and everything that must still reach them."""

import base64
import json

from house import PATIENCE_S, Cluster, check, expect, wait_for
from load import RESULTS, Book, client, pod_spec

import remoting

from ..families import published_client
from .operations import BRIEF
from ..shop import broker_address, make_namespace

NAME, MESSAGES, NO_PERMISSION, SEND_MESSAGE_V2 = "guarded", 20, 16, 310
MAIN = {"brokerRef": {"name": "main"}}
RESOURCES = [
    ("Broker", "brokers", "main", {"replicas": 2, "accessControl": {}}),
    ("Proxy", "proxies", "edge", MAIN | {"replicas": 1, "service": {"remotingPort": 8080}}),
    ("Topic", "topics", NAME, MAIN),
    ("ConsumerGroup", "consumergroups", NAME, MAIN),
    ("User", "users", "admin", MAIN | {"superUser": True}),
]


def route(address: str, fields: dict[str, object]) -> remoting.Frame:
    with remoting.Connection(*address.split(":")) as port:
        return port.request(remoting.GET_ROUTEINFO_BY_TOPIC, fields)


def brokers_in(answer: remoting.Frame) -> list[str]:
    brokers = json.loads(answer.body or "{}").get("brokerDatas", [])
    return [one["brokerAddrs"]["0"] for one in brokers]


@check("broker-access", needs=["install"], calm=BRIEF, soak=True)
def broker_access(cluster: Cluster) -> None:
    """Brokers reject strangers, and serve the operator, sidecars, each other and their Users"""
    make_namespace(cluster, NAME)
    for kind, plural, name, spec in RESOURCES:
        head = {"apiVersion": "waybill.dev/v1alpha1", "kind": kind, "metadata": {"name": name}}
        cluster.api.create(plural, NAME, head | {"spec": spec})
    for _, plural, name, _ in RESOURCES:
        cluster.wait_ready(plural, NAME, name, 2 * PATIENCE_S)
    brokers = [broker_address(number, namespace=NAME) for number in range(2)]
    expect(route(brokers[0], {"topic": NAME}).code == NO_PERMISSION, "a stranger got a route")
    secret = cluster.api.get("secrets", NAME, "admin-credentials")["data"]["secretKey"]
    query = remoting.signed("admin", base64.b64decode(secret).decode(), {"topic": NAME})
    wait_for("one broker knows both", 120, lambda: brokers_in(route(brokers[0], query)) == brokers)
    service = f"edge-proxy.{NAME}.svc"
    door = f"{service}:8080"
    wait_for("routes name the Service", 60, lambda: brokers_in(route(door, query)) == [door] * 2)
    header = remoting.send_header(NAME, remoting.run_id()) | {"n": "main-broker-1"}
    header = remoting.signed("admin", base64.b64decode(secret).decode(), header, b"m")
    remoting.call(door, SEND_MESSAGE_V2, header, b"m")

    RESULTS.mkdir(exist_ok=True)
    spec = pod_spec(client("consume", "guarded-reader", topic=NAME, group=NAME), grace_s=1)
    head = {"name": "reader", "labels": {"waybill.dev/inject": "edge"}}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": head, "spec": spec}
    cluster.api.create("pods", NAME, pod)
    reader = Book("guarded-reader")
    with published_client("produce", NAME, f"{service}.cluster.local:8081", count=MESSAGES):
        wait_for(
            lambda: f"an injected sidecar gets what the proxy sent: {reader.failures()[-1:]}",
            2 * PATIENCE_S,
            lambda: len(reader.ids("acked")) > MESSAGES,
        )
    cluster.kubectl("delete", "-n", NAME, "user.waybill.dev/admin")
    wait_for("the User is rejected", 120, lambda: route(brokers[0], query).code == NO_PERMISSION)
    cluster.kubectl("delete", "namespace", NAME, "--wait=false")
