"""While one team floods, the servers stay within their memory and another team's calls succeed."""

import contextlib
import hmac
import json
import os
import select
import signal
import socket
import threading
import time
from pathlib import Path

import pytest
import remoting
from harness import LIMIT_S
from harness.waiting import until
from teams import MIB, SECRET, Teams, at_once, login, read_response

Stack = contextlib.ExitStack
PULL_MESSAGE = 11
USED, REJECTIONS = "waybill_budget_used", "waybill_budget_rejections"
SOAK = pytest.mark.soak
SHAPES = [pytest.param(False, id="apart"), pytest.param(True, id="standalone", marks=SOAK)]


def await_pressure(teams: Teams) -> None:
    least = teams.memory_mib * MIB / 4
    until("the budget fills", lambda: teams.metric(USED, "memory") > least)


def await_calm(teams: Teams) -> None:
    until("all charges end", lambda: teams.metric(USED, "memory") < MIB)


@pytest.mark.parametrize("is_standalone", SHAPES)
@pytest.mark.parametrize("spares", ["false", "true"])
def test_waits(stack: Stack, folder: Path, is_standalone: bool, spares: str) -> None:
    """Waits fill the limit on connections, which is above the soft limit on files."""
    limits = {"grpcMaxConnections": 160, "grpcSpareConnectionsEnable": spares}
    teams = Teams(stack, folder, 128, is_standalone, **limits)
    job = teams.call("a", "topics/a/messages", {"body": "x"})["messageId"]
    (own,) = teams.call("a", "topics/a/groups/a/receive", {"invisibleMs": 600_000})["messages"]
    path = f"topics/a/groups/a/jobs/{job}?waitMs=600000"
    with teams.second_team():
        waits = [teams.begin(path) for _ in range(200)]
        rejected = 'resource="connections",account="a"'
        until("a is named", lambda: teams.metric(REJECTIONS, rejected) >= 35)
        if spares == "false":
            for _ in range(3):
                teams.connect(teams.address)
            teams.call("b", "topics/b/groups/b/counts")
            assert teams.metric("waybill_sidecar_connections ", "") <= 160
    teams.call("a", f"leases/{own['receiptHandle']}/ack", {})
    statuses = [read_response(it)[0] for it in waits]
    assert set(statuses) == {200, 429} and statuses.count(200) >= 150
    until("all charges end", lambda: teams.metric(USED, "connections") == 0)


def test_a_full_port_ends_only_calls_that_wait(stack: Stack, folder: Path) -> None:
    """A stopped broker keeps two short calls open. They are newer than all waits."""
    teams = Teams(stack, folder, 128, grpcMaxConnections=16, backendRequestTimeoutMillis=60_000)
    job = teams.call("a", "topics/a/messages", {"body": "x"})["messageId"]
    path = f"topics/a/groups/a/jobs/{job}"
    until("the port is free", lambda: teams.metric("waybill_sidecar_connections ", "") == 0)
    waits = [teams.begin(f"{path}?waitMs=600000") for _ in range(14)]
    until("all wait", lambda: teams.metric(USED, 'resource="connections"') == len(waits))
    os.kill(teams.pids[1], signal.SIGSTOP)
    try:
        # Its threads run on until one of them has taken the signal.
        os.waitid(os.P_PID, teams.pids[1], os.WSTOPPED)
        short = [teams.begin(path), teams.begin("topics/a/groups/a/receive", b'{"waitMs":0}')]
        # Nothing shows that the sidecar has read them. If it has not, the test only proves less.
        time.sleep(0.2)
        teams.connect(teams.address)
        assert select.select(waits + short, [], [], LIMIT_S)[0]
    finally:
        os.kill(teams.pids[1], signal.SIGCONT)
    assert 429 not in [read_response(it)[0] for it in short]
    assert read_response(select.select(waits, [], [], LIMIT_S)[0][0])[0] == 429


@pytest.mark.parametrize("is_standalone", SHAPES)
def test_receives(stack: Stack, folder: Path, is_standalone: bool) -> None:
    """Workers do not read their jobs. One that has waited for their memory uses no attempt."""
    teams, jobs, groups = Teams(stack, folder, 128, is_standalone), 24, 24
    for _ in range(jobs):
        teams.call("a", "topics/a/messages/raw", b"x" * (MIB // 4))
    for group in range(groups):
        header = json.dumps({"groupName": f"a{group}"}).encode()
        fields = remoting.signed("admin", SECRET, {}, header)
        remoting.call(
            teams.broker, remoting.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, fields, header, 60
        )

    def receive(group: int) -> socket.socket:
        return teams.begin(f"topics/a/groups/a{group}/receive", b'{"max":32,"invisibleMs":600000}')

    with teams.second_team():
        calls = [receive(group) for group in range(groups)]
        delivered = "rocketmq_messages_out", 'topic="a"'
        # With one budget for both servers, the pops beyond the share may wait at the broker.
        pops = 7 if is_standalone else groups
        until("they have popped", lambda: teams.metric(*delivered) >= pops * jobs)
    answered = select.select(calls, [], [], 0)[0]
    group = min(reversed(range(groups)), key=lambda it: calls[it] in answered)
    waiting = calls.pop(group)
    for call in calls:
        call.close()
    received = read_response(waiting)[1].get("messages", [])
    while len(received) < jobs:
        received += read_response(receive(group))[1].get("messages", [])
    assert [job["deliveryAttempt"] for job in received] == [1] * jobs
    await_calm(teams)


@pytest.mark.parametrize("is_standalone", SHAPES)
def test_http_sends(stack: Stack, folder: Path, is_standalone: bool) -> None:
    """Sends wait for each other, and exactly the confirmed ones are stored."""
    teams, body = Teams(stack, folder, 128, is_standalone), b"x" * (2 * MIB)

    def send(_: int) -> int:
        # A rejected caller that is slow to finish its request finds the connection closed.
        with contextlib.suppress(ConnectionError):
            return read_response(teams.begin("topics/a/messages/raw", body))[0]
        return 429

    with teams.second_team():
        statuses = at_once(80, send)
    assert {200} <= set(statuses) <= {200, 429}
    counts = teams.call("a", "topics/a/groups/a/counts")["counts"]
    assert counts["waiting"] == statuses.count(200)
    await_calm(teams)


def test_a_request_of_half_the_budget(stack: Stack, folder: Path) -> None:
    """The budgets of sidecar and broker are too small for all its copies."""
    teams = Teams(stack, folder, 32, backendRequestTimeoutMillis=60_000)
    messages = [{"body": "x" * (3 * MIB)}] * 3
    results = teams.call("a", "topics/a/messages/batch", {"messages": messages})["results"]
    assert ["messageId" in it for it in results] == [True] * 3, results


@SOAK
def test_results_pass_unfinished_sends(stack: Stack, folder: Path) -> None:
    """Slow sends fill their user's share and wait. That user's jobs can still end."""
    teams = Teams(stack, folder, 32, backendRequestTimeoutMillis=60_000)
    teams.call("a", "topics/a/messages", {"body": "x"})
    (own,) = teams.call("a", "topics/a/groups/a/receive", {"invisibleMs": 600_000})["messages"]
    head = f"POST /v1/topics/a/messages/raw HTTP/1.1\r\nAuthorization: {login('a')}\r\n"
    sends, start = [teams.connect(teams.address) for _ in range(18)], b"x" * 20_000
    for send in sends:
        send.sendall(f"{head}Content-Length: {MIB}\r\n\r\n".encode() + start)
    until("the budget fills", lambda: teams.metric(USED, "memory") > 12 * MIB)
    teams.call("a", f"leases/{own['receiptHandle']}/ack", {"result": "r" * MIB})

    def finish(number: int) -> int:
        sends[number].sendall(b"x" * (MIB - len(start)))
        return read_response(sends[number])[0]

    assert set(at_once(len(sends), finish)) == {200}


def http2_frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload


def test_grpc_sends(stack: Stack, folder: Path) -> None:
    """Sends that have begun fill their user's share, and the next gets a status that is retried."""
    teams, now = Teams(stack, folder, 128), time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    signature = hmac.digest(SECRET.encode(), now.encode(), "sha1").hex().upper()
    scheme = "MQv2-HMAC-SHA1 Credential=a, SignedHeaders=x-mq-date-time"
    headers = {
        ":method": "POST",
        ":scheme": "http",
        ":path": "/apache.rocketmq.v2.MessagingService/SendMessage",
        "x-mq-client-id": "flood",
        "x-mq-date-time": now,
        "authorization": f"{scheme}, Signature={signature}",
    }
    block = "".join(f"\0{len(name):c}{name}{len(it):c}{it}" for name, it in headers.items())
    start = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + http2_frame(4, 0, 0)
    start += http2_frame(1, 4, 1, block.encode()) + http2_frame(0, 0, 1, (3 * MIB).to_bytes(5))
    with teams.second_team():
        for _ in range(40):
            teams.connect(teams.address).sendall(start)
        until("a is named", lambda: teams.metric(REJECTIONS, 'memory",account="a"'))
    connection, answer = teams.connect(teams.address), b""
    # Larger than the others, since the second team has freed a little.
    connection.sendall(start[:-5] + (12 * MIB).to_bytes(5) + http2_frame(0, 1, 1))
    too_many_requests = b"\x08\x94\xcf\x02"
    while too_many_requests not in answer:
        assert (more := connection.recv(999)), answer
        answer += more


@pytest.mark.parametrize("port", ["remoting", pytest.param("broker", marks=SOAK)])
def test_remoting(stack: Stack, folder: Path, port: str) -> None:
    """Producers pause before their last byte, and then consumers do not read their pulls."""
    teams, body, count = Teams(stack, folder, 128), b"x" * (3 * MIB), 50
    fields = remoting.signed("a", SECRET, remoting.send_header("a", "1"), body)
    frame = memoryview(remoting.encode_json(remoting.SEND_MESSAGE_V2, fields, body))

    def await_rejection() -> None:
        until("a is named", lambda: teams.metric(REJECTIONS, 'account="a"'))

    address, barrier = getattr(teams, port), threading.Barrier(count, await_rejection)
    pull = {"consumerGroup": "a", "topic": "a", "queueId": 0, "queueOffset": 0, "maxMsgNums": 3}
    pull |= {"sysFlag": 4, "subscription": "*", "subVersion": 0}
    pull = remoting.signed("a", SECRET, pull | {"commitOffset": 0, "suspendTimeoutMillis": 0})

    def send(_: int) -> int:
        with remoting.Connection(*address.split(":"), LIMIT_S) as connection:
            connection.sock.sendall(frame[:-1])
            barrier.wait(LIMIT_S)
            connection.sock.sendall(frame[-1:])
            code = connection.receive().code
            # The connection is still in step after a skipped body.
            route = remoting.signed("a", SECRET, {"topic": "a"})
            assert connection.request(remoting.GET_ROUTEINFO_BY_TOPIC, route).code == 0
            return code

    with teams.second_team():
        assert set(at_once(count, send)) == {remoting.SUCCESS, remoting.SYSTEM_BUSY}
        for _ in range(count):
            teams.connect(address).sendall(remoting.encode_json(PULL_MESSAGE, pull))
        await_pressure(teams)


@SOAK
@pytest.mark.parametrize("is_standalone", SHAPES)
@pytest.mark.parametrize("suffix", ["", "/events"])
def test_results(stack: Stack, folder: Path, is_standalone: bool, suffix: str) -> None:
    """Callers fetch a large result, and do not read it."""
    teams = Teams(stack, folder, 256, is_standalone)
    job = teams.call("a", "topics/a/messages", {"body": "x"})["messageId"]
    (own,) = teams.call("a", "topics/a/groups/a/receive", {})["messages"]
    teams.call("a", f"leases/{own['receiptHandle']}/ack", {"result": "r" * (3 * MIB)})
    with teams.second_team():
        calls = [teams.begin(f"topics/a/groups/a/jobs/{job}{suffix}") for _ in range(50)]
        # The last ones time out if the broker encodes slowly.
        assert {b"200"} <= {it.recv(12)[9:] for it in calls} <= {b"200", b"429", b"503"}
    assert not any("stopped responding" in log.read_text() for log in folder.glob("*.log"))


@SOAK
@pytest.mark.parametrize("is_standalone", SHAPES)
@pytest.mark.parametrize("call", ["receive", "status"])
def test_idle_callers(stack: Stack, folder: Path, is_standalone: bool, call: str) -> None:
    """More callers wait than the memory has space for."""
    teams = Teams(stack, folder, 96, is_standalone)
    job = teams.call("a", "topics/a/messages", {"body": "x"})["messageId"]
    with teams.second_team():
        for number in range(4_500):
            if call == "status":
                teams.begin(f"topics/a/groups/a/jobs/{job}?waitMs=600000")
            else:
                teams.begin("topics/a/groups/a/receive", b'{"worker": "w%d"}' % number)
        until("a is named", lambda: teams.metric(REJECTIONS, 'memory",account="a"'))
