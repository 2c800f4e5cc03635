"""What belongs to one user or one connection: client ids, transaction checks and leases."""

import json
import time
import types

import cluster
import pytest
from cluster import FIRST, HEART_BEAT, NO_PERMISSION, SEND_V2, SUCCESS, Fields, connect, signed
from harness.command import WAYBILL, run

import remoting

pytestmark = pytest.mark.xdist_group("raw")

UNREGISTER, CHECK, PRODUCERS, HALF = 35, 39, 204, 4
HOUR_MS = 3_600_000
FORGED = {"waybillPrincipal": json.dumps({"user": "app"})}


def beat(port: remoting.Connection, user: str, client: str, group: str, **fields: object) -> int:
    """Registers a producer, and returns the response code."""
    body = json.dumps({"clientID": client, "producerDataSet": [{"groupName": group}]}).encode()
    return int(port.request(HEART_BEAT, signed(user, fields, body), body).code)


@pytest.fixture(params=cluster.DOORS)
def claim(request, both, stack):
    """`other`, a user at this door, has joined the producer group of `owner`."""
    name = f"{request.node.originalname}-{request.param}"
    doors = (both.name_servers[door] for door in (request.param, "sidecar"))
    other, owner = (stack.enter_context(connect(door)) for door in doors)
    # More members than a broker tries for one check, all ahead of the owner.
    codes = {beat(other, "writer", f"{name}-{number}", name) for number in range(20)}
    codes.add(beat(owner, "app", name, name))
    return types.SimpleNamespace(name=name, other=other, owner=owner, codes=codes)


def take_id(claim):
    return {beat(claim.other, "writer", claim.name, claim.name, **it) for it in ({}, FORGED)}


def unregister_owner(claim):
    names = {"clientID": claim.name, "producerGroup": claim.name}
    claim.other.request(UNREGISTER, signed("writer", names | FORGED))


def test_own_ids(claim):
    assert claim.codes == {SUCCESS}


def test_foreign_id(claim):
    assert take_id(claim) == {NO_PERMISSION}


def test_foreign_unregistration(both, claim):
    take_id(claim)
    unregister_owner(claim)
    members = cluster.call(both.name_servers["broker"], PRODUCERS, {"producerGroup": claim.name})
    assert len(json.loads(members.body)["connectionSet"]) == 21


def test_checks_reach_their_owner(both, claim):
    take_id(claim)
    unregister_owner(claim)
    half = remoting.send_header(claim.name, claim.name, HALF) | {"a": claim.name}
    half["i"] += f"TRAN_MSG\x01true\x02PGROUP\x01{claim.name}\x02"
    cluster.call(both.name_servers["broker"], SEND_V2, half, b"m")
    assert claim.owner.receive().code == CHECK


def test_broadcasters_share_an_id(claim):
    for port, user in [(claim.owner, "app"), (claim.other, "writer")]:
        assert beat(port, user, f"{claim.name}@DEFAULT", claim.name) == SUCCESS


def pop(name: str, wait_ms: int = 30_000) -> Fields:
    """Returns a signed pop that waits for one message and leases it for an hour."""
    names = {"consumerGroup": name, "topic": name, "queueId": -1, "maxMsgNums": 1, "initMode": 0}
    times = {"invisibleTime": HOUR_MS, "pollTime": wait_ms, "bornTime": int(time.time() * 1000)}
    return signed("app", names | times | FIRST)


def lease(server, port, name):
    """Sends the only message of a topic, and returns the response that leases it."""
    cluster.call(server.name_servers["broker"], SEND_V2, remoting.send_header(name, name), b"m")
    response = port.request(remoting.POP_MESSAGE, pop(name))
    assert response.code == SUCCESS
    return response


def test_a_lease_hides_its_message(both):
    with connect(both.name_servers["sidecar"]) as port:
        lease(both, port, "leased")
        assert not port.request(remoting.POP_MESSAGE, pop("leased", 0)).body


def test_release_after_leaving(both):
    name, sidecar = "leaving", both.name_servers["sidecar"]
    with connect(sidecar) as first, connect(sidecar) as second:
        lease(both, first, name)
        first.request(UNREGISTER, signed("app", {"clientID": name, "consumerGroup": name}))
        assert second.request(remoting.POP_MESSAGE, pop(name)).code == SUCCESS


def test_release_after_disconnecting(both):
    name, sidecar = "disconnecting", both.name_servers["sidecar"]
    with connect(sidecar) as first:
        lease(both, first, name)
    with connect(sidecar) as second:
        assert second.request(remoting.POP_MESSAGE, pop(name)).code == SUCCESS


@pytest.fixture
def standalone(folder):
    """The sidecar's users guard the broker of `waybill standalone` too."""
    with cluster.standalone(folder, enableProxyAutoRenew="false") as one:
        yield one


@pytest.mark.parametrize(("user", "code"), [("nobody", 1), ("app", 1), ("root", 0)])
def test_the_command_signs(standalone, user, code):
    keys = {"WAYBILL_ACCESS_KEY": user, "WAYBILL_SECRET_KEY": f"{user}-secret"}
    broker = standalone.name_servers["broker"]
    run(WAYBILL, "topic", "create", "t", "--broker", broker, env=keys, code=code)


def test_renewal_off(standalone):
    with connect(standalone.name_servers["sidecar"]) as port:
        assert lease(standalone, port, "t").ext["invisibleTime"] == str(HOUR_MS)


@pytest.fixture
def revoked(standalone, folder):
    """A connection whose user was removed during a poll of five minutes."""
    with connect(standalone.name_servers["broker"]) as port:
        lease(standalone, port, "t")
        port.sock.sendall(remoting.encode_json(remoting.POP_MESSAGE, pop("t", 300_000)))
        cluster.write_users(folder, {"root": cluster.USERS["root"]})
        yield port


def test_revocation_ends_a_poll(revoked):
    assert revoked.receive().body == b""


def test_a_revoked_user_is_rejected(revoked):
    revoked.receive()
    assert revoked.request(remoting.POP_MESSAGE, pop("t")).code == NO_PERMISSION
