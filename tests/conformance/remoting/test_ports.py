"""Raw requests to the sidecar's and the brokers' ports: access control, routes and bad input."""

import json
from collections.abc import Iterator

import pytest
from cluster import (
    DOORS,
    FIRST,
    HEART_BEAT,
    INVALID,
    MAX_OFFSET,
    NO_PERMISSION,
    NOT_SUPPORTED,
    PULL,
    ROUTE,
    SEND,
    SEND_V2,
    SUCCESS,
    UNAVAILABLE,
    Fields,
    connect,
    create_topic,
    signed,
)

import remoting

pytestmark = [pytest.mark.xdist_group("raw"), pytest.mark.usefixtures("topic")]

OWN, OTHER = "ports-own", "ports-other"
FOREIGN = {"group": OTHER, "consumerGroup": OTHER, "topic": OTHER}
HEADER = remoting.send_header(OWN, "id") | {"n": "broker-0", "e": 0}
GENUINE = signed("app", HEADER, b"m")
FORGED = {
    "unsigned": (HEADER, b"m"),
    "unknown-user": (signed("nobody", HEADER, b"m"), b"m"),
    "changed-body": (GENUINE, b"other"),
    "changed-field": (GENUINE | {"b": OTHER}, b"m"),
    "malformed-signature": (GENUINE | {"Signature": "?"}, b"m"),
}


@pytest.fixture(scope="module")
def topic(both):
    create_topic(both, OWN)


@pytest.fixture(scope="module", params=DOORS)
def door(request):
    return request.param


@pytest.fixture(scope="module")
def port(both, door):
    """One connection must survive all requests."""
    with connect(both.name_servers[door]) as connection:
        yield connection


def code_of(port, user, request, fields, body=b""):
    return port.request(request, signed(user, fields, body), body).code


def send_without_pub(port):
    """Returns the codes of sends, replies, a recall and the end of a transaction."""
    sends = (SEND, SEND_V2, 320, 324, 325, 370, 37)
    return {code_of(port, "reader", one, HEADER | {"topic": OWN}, b"m") for one in sends}


def send_to_unknown_brokers(port):
    return {code_of(port, "app", SEND_V2, HEADER | {"n": name}, b"m") for name in ("", "absent")}


def consumer_requests(group: str, topic: str) -> Iterator[tuple[int, Fields, bytes]]:
    """Yields every request that needs SUB on both a group and a topic."""
    names: Fields = {"consumerGroup": group, "topic": topic}
    # Pull, lite pull, query and commit an offset, pop (also as a 16-bit code), ack, extend.
    for code in (PULL, 361, 14, 15, 200050, 3442, 200051, 200053):
        yield code, names | {"bname": "broker-0"}, b""
    consumer = {"groupName": group, "subscriptionDataSet": [{"topic": topic}]}
    queue = {"topic": topic, "brokerName": "broker-0"}
    body = names | {"clientID": "ports", "consumerDataSet": [consumer], "mqSet": [queue]}
    # Heartbeat, lock, unlock, assignment.
    for code in (HEART_BEAT, 41, 42, 400):
        yield code, {}, json.dumps(body).encode()


@pytest.mark.parametrize("forgery", FORGED)
def test_bad_signature(port, forgery):
    assert port.request(SEND_V2, *FORGED[forgery]).code == NO_PERMISSION


def test_unsigned_zone(port):
    zoned = GENUINE | {"__ZONE_NAME": "z", "__ZONE_MODE": "false"}
    assert port.request(SEND_V2, zoned, b"m").code == SUCCESS


def test_send_needs_pub(port):
    assert send_without_pub(port) == {NO_PERMISSION}


@pytest.mark.parametrize("names", [(OWN, OWN), (OWN, OTHER), (OTHER, OWN)], ids="-".join)
def test_consumers_need_group_and_topic(port, names):
    denied = {code_of(port, "reader", *one) == NO_PERMISSION for one in consumer_requests(*names)}
    assert denied == {OTHER in names}


def test_retry_needs_its_group(port):
    for group, code in [(OWN, SUCCESS), (OTHER, NO_PERMISSION)]:
        assert code_of(port, "reader", SEND_V2, HEADER | {"b": f"%RETRY%{group}"}, b"m") == code


def test_foreign_names(port):
    requests = (ROUTE, 29, 30, 31, 32, 35, 36, 38, 203)
    assert {code_of(port, "reader", one, FOREIGN) for one in requests} == {NO_PERMISSION}


def test_no_administration(port, door):
    administration = (17, 207, 215, 222, 3004, 3005, 3009, 3010, 200902, 9999)
    codes = {code_of(port, "app", one, {"topic": OWN}) for one in administration}
    assert codes == {NOT_SUPPORTED if door == "sidecar" else NO_PERMISSION}


def test_a_stranger_can_do_nothing(port):
    every = [*range(520), *range(3001, 3011), *range(200050, 200160), *range(200900, 200930)]
    assert {port.request(one, FOREIGN).code for one in every} == {NO_PERMISSION}


def test_missing_fields(port):
    assert code_of(port, "app", PULL, {}) == INVALID


def test_oversized_body(port):
    assert code_of(port, "app", HEART_BEAT, {}, b"{}" + b" " * 2**20) == INVALID


def test_rejected_sends_store_nothing(port, door):
    query = signed("app", {"topic": OWN, "queueId": 0} | FIRST)
    before = int(port.request(MAX_OFFSET, query).ext["offset"])
    for forgery in FORGED.values():
        port.request(SEND_V2, *forgery)
    send_without_pub(port)
    if door == "sidecar":
        send_to_unknown_brokers(port)
    assert port.request(SEND_V2, GENUINE, b"m").code == SUCCESS
    assert int(port.request(MAX_OFFSET, query).ext["offset"]) == before + 1


def test_unknown_broker(both):
    with connect(both.name_servers["sidecar"]) as port:
        assert send_to_unknown_brokers(port) == {UNAVAILABLE}


def route_at(address):
    """Returns the master address of each broker in a name server's route."""
    with connect(address) as port:
        route = port.request(ROUTE, signed("reader", {"topic": OWN}))
    return [broker["brokerAddrs"]["0"] for broker in json.loads(route.body)["brokerDatas"]]


def test_sidecar_route(both):
    sidecar = both.name_servers["sidecar"]
    assert route_at(sidecar) == [sidecar, sidecar]


@pytest.mark.parametrize("broker", ["broker-0", "broker-1"])
def test_vip_route(both, broker):
    port = int(both.brokers[broker].rpartition(":")[2])
    assert route_at(f"127.0.0.1:{port - 2}") == list(both.brokers.values())
