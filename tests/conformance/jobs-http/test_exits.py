"""The exit of a container, as the operator reports it, explains the death of a worker."""

import json
import socket
import struct
import time

import pytest
from caller import Queue
from harness.waiting import until


def report_exit(cluster, host, ago_s):
    """Sends DRAIN_WORKERS."""
    ended_at = int((time.time() - ago_s) * 1000)
    end = {"host": host, "container": "app", "reason": "OOMKilled", "code": 137}
    head = json.dumps({"code": 200907, "language": "RUST", "version": 0, "opaque": 1, "flag": 0})
    frame = (head + json.dumps({"group": "q", "exits": [end | {"endedAt": ended_at}]})).encode()
    with socket.create_connection(tuple(cluster.brokers[0].address.split(":"))) as broker:
        broker.sendall(struct.pack(">II", 4 + len(frame), len(head)) + frame)
        assert broker.recv(1)


@pytest.mark.parametrize("retries", [0, 3])
def test_the_history_names_the_exit_of_a_dead_workers_container(cluster, retries):
    queue = Queue(cluster, "q", group=f"--results on --retry-max-times {retries}")
    name = queue.send()
    with queue.sidecar.begin("POST /v1/groups/q/sessions HTTP/1.1\r\n") as stream:
        local = "{}:{}".format(*stream.getsockname())
        remote = "{}:{}".format(*stream.getpeername())
        body = json.dumps({"session": "pod@1", "localAddress": local, "remoteAddress": remote})
        stream.sendall(f"Content-Length: {len(body)}\r\n\r\n{body}".encode())
        assert stream.recv(999).startswith(b"HTTP/1.1 200")
        queue.receive(session="pod@1")
    until("the release", lambda: queue.status(name)["state"] != "running")
    assert len(queue.receive(worker="next", waitMs=2_000)) == min(retries, 1)

    errors = []
    for host, ago_s in [("other", 1), ("pod", 600), ("pod", 1)]:
        report_exit(cluster, host, ago_s)
        errors.append(queue.status(name)["history"][0]["error"])
    explained = "its worker died: its container app exited with code 137 (OOMKilled)"
    assert errors == ["its worker died", "its worker died", explained]
