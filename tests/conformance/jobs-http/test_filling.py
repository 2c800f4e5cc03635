"""In a scaled group, a new job goes to the busiest session, so that other pods can leave."""

import json
import select
import struct
import time

import pytest
from caller import Cluster, Queue
from harness import LIMIT_S
from test_sessions import Stream


def report_scaled(cluster, group):
    """Sends DRAIN_WORKERS, as the operator does."""
    head = json.dumps({"code": 200907, "language": "RUST", "version": 0, "opaque": 1, "flag": 0})
    frame = (head + json.dumps({"group": group, "pool": {"isScaled": True}})).encode()
    for broker in cluster.brokers:
        with broker.begin("") as connection:
            connection.sendall(struct.pack(">II", 4 + len(frame), len(head)) + frame)
            assert connection.recv(1)


def poll(queue, session, settle_s):
    body = json.dumps({"session": session})
    head = f"POST /v1/{queue.group}/receive HTTP/1.1\r\nHost: {queue.sidecar.address}"
    connection = queue.sidecar.begin(f"{head}\r\nContent-Length: {len(body)}\r\n\r\n{body}")
    time.sleep(settle_s)
    return connection


@pytest.mark.parametrize("brokers", [1, 2])
def test_a_busy_session_overtakes_an_idle_one(stack, folder, brokers):
    cluster = Cluster(stack, folder, brokers)
    # On a busy machine, the job may arrive before the poll.
    for attempt in range(1, 9):
        name, busy, idle = f"q{attempt}", f"busy@{attempt}", f"idle@{attempt}"
        queue = Queue(cluster, name)
        report_scaled(cluster, name)
        for session in (busy, idle):
            stack.callback(Stream(queue.sidecar, name, session, concurrency=4).close)
        for _ in range(2):
            queue.send()
            assert queue.receive(session=busy)
        with poll(queue, idle, attempt / 5) as first, poll(queue, busy, attempt / 5) as second:
            queue.send()
            if select.select([first, second], [], [], LIMIT_S)[0] == [second]:
                assert second.recv(12) == b"HTTP/1.1 200"
                return
    pytest.fail("the idle session got every job")
