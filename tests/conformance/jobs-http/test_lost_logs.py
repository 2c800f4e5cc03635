"""One of three brokers starts on an emptied volume."""

import contextlib
import json
import shutil
from pathlib import Path
from typing import Any

import pytest
from caller import Caller, Cluster
from harness import servers
from harness.command import WAYBILL, attempt, run, waybill
from harness.servers import fetch
from harness.waiting import until
from test_queues import FIRST_USE, JobQueue, Peers, once, put, repeats

LOST = "waybill_broker_log_lost"
NAMES = [f"order-{number}" for number in range(30)]


def page(broker: Caller) -> Any:
    return json.loads(fetch(broker.server.admin, "/config")[1])


def folder_of(broker: Caller) -> Path:
    return broker.server.log.parent


def is_ready(broker: Caller) -> bool:
    return fetch(broker.server.admin, "/readyz")[0] == 200


def configure(broker: Caller, key: str, value: object) -> None:
    file = folder_of(broker) / "waybill-broker.yaml"
    lines = [line for line in file.read_text().splitlines() if not line.startswith(key)]
    draft = file.with_suffix(".new")
    draft.write_text("\n".join([*lines, f"{key}: {json.dumps(value)}", ""]))
    draft.replace(file)
    if not broker.server.is_killed:
        until(f"{key} is loaded", lambda: page(broker)["config"][key] == value)


def erase(broker: Caller) -> None:
    broker.server.kill()
    shutil.rmtree(folder_of(broker) / "data")


def start_with_loss(broker: Caller) -> None:
    """Starts a broker that may never become ready."""
    servers.Server.start(broker.server)
    broker.server.is_killed = False
    until("the loss is reported", lambda: broker.server.metric(LOST), ignoring=(OSError,))


def test_a_broker_refuses_to_serve_until_its_backup_is_restored(
    stack: contextlib.ExitStack, folder: Path
) -> None:
    cluster = Peers(stack, folder, **FIRST_USE)
    first, _, broker = cluster.brokers
    queue = JobQueue(cluster, "q")
    for name in NAMES:
        queue.send_list([once(name)])
    waybill("backup", "create", "--to", folder / "backups", "--broker", broker.address)
    log_id = page(broker)["log"]["id"]
    erase(broker)
    start_with_loss(broker)
    status, reason = fetch(broker.server.admin, "/readyz")
    assert status == 503 and f"accept-loss {log_id}" in reason.decode()
    until("a log line", lambda: f"has lost its log {log_id}" in broker.server.log.read_text())
    assert "broker-2 has lost its log" in run(WAYBILL, "top", "--once", "--cluster", first.address)
    # Its jobs are unavailable, and no caller hears that an id is wrong.
    codes = {fetch(queue.sidecar.address, f"/v1/{queue.group}/jobs/{name}")[0] for name in NAMES}
    assert codes == {200, 503}
    for _ in range(30):
        queue.send()

    erase(broker)
    store = folder_of(broker) / "data"
    waybill("backup", "restore", "latest", "--from", folder / "backups", "--store", store)
    broker.server.start()
    again = [once(name) for name in NAMES]
    until("all ids", lambda: repeats(queue.send_list(again)) == NAMES, ignoring=(AssertionError,))
    assert page(broker)["log"] == {"id": log_id, "lost": []}


@pytest.mark.parametrize("way", ["command", "key"])
def test_a_loss_is_reported_until_it_is_accepted(
    stack: contextlib.ExitStack, folder: Path, way: str
) -> None:
    cluster = Peers(stack, folder, **FIRST_USE)
    first, second, broker = cluster.brokers
    queue = JobQueue(cluster, "q")
    log_id = page(broker)["log"]["id"]
    erase(broker)
    configure(broker, "refuseAfterLogLoss", False)
    start_with_loss(broker)
    assert is_ready(broker), "the key chooses the loss"
    cluster.admin("topic create flushed")

    # It needs no peer to remember the loss.
    for each in cluster.brokers:
        each.server.kill()
    configure(broker, "refuseAfterLogLoss", True)
    start_with_loss(broker)
    assert not is_ready(broker)
    first.server.start()
    second.server.start()
    wrong = attempt(WAYBILL, "broker", "accept-loss", "0" * 16, "--cluster", first.address)
    assert wrong.returncode == 1 and "no broker that was asked" in wrong.stderr
    if way == "command":
        accepted = waybill("broker", "accept-loss", log_id, "--cluster", first.address)
        assert accepted == {"broker": "broker-2", "log": log_id}
    else:
        configure(broker, "acceptedLogLosses", [log_id])
    until("it serves", lambda: is_ready(broker) and not broker.server.metric(LOST))
    until("the queue", lambda: put(queue.sidecar, "q"), ignoring=(AssertionError,))
    again = [once(name) for name in NAMES]
    until("sends", lambda: repeats(queue.send_list(again)), ignoring=(AssertionError,))

    # The consent covers that log alone.
    log_id = page(broker)["log"]["id"]
    broker.server.stop()
    broker.server.start()
    until("its peers", lambda: queue.send_list([once("last")]), ignoring=(AssertionError,))
    erase(broker)
    start_with_loss(broker)
    assert [lost["id"] for lost in page(broker)["log"]["lost"]] == [log_id]


def swap(first: Caller, second: Caller) -> None:
    for broker in (first, second):
        # A clean stop stores all that the broker knows.
        broker.server.stop()
    (folder_of(first) / "data").rename(folder_of(first) / "other")
    (folder_of(second) / "data").rename(folder_of(first) / "data")
    (folder_of(first) / "other").rename(folder_of(second) / "data")


def test_swapped_volumes_are_no_loss_once_they_are_back(
    stack: contextlib.ExitStack, folder: Path
) -> None:
    _, *pair = Peers(stack, folder, **FIRST_USE).brokers
    logs = [page(broker)["log"] for broker in pair]
    swap(*pair)
    for broker in pair:
        start_with_loss(broker)
    swap(*pair)
    for broker in pair:
        broker.server.start()
    assert [page(broker)["log"] for broker in pair] == logs


def test_a_refusing_broker_hands_over_no_job_of_a_wrong_volume(
    stack: contextlib.ExitStack, folder: Path
) -> None:
    cluster = Peers(stack, folder, **FIRST_USE)
    home, other, _ = cluster.brokers
    create = ["queue", "create", "q", "--home", "broker-0", "--cluster", home.address]
    until("the brokers agree on the home", lambda: attempt(WAYBILL, *create).returncode == 0)
    sidecar = cluster.sidecar
    sidecar.call("topics/q/messages", once("order"))
    waybill("backup", "create", "--to", folder / "backups", "--broker", home.address)
    (job,) = sidecar.call("topics/q/groups/q/receive", {})["messages"]
    sidecar.call(f"leases/{job['receiptHandle']}/ack", {})
    erase(other)
    store = folder_of(other) / "data"
    waybill("backup", "restore", "latest", "--from", folder / "backups", "--store", store)
    start_with_loss(other)
    assert sidecar.call("topics/q/groups/q/receive", {"waitMs": 2_000})["messages"] == []


def test_an_accepted_loss_needs_the_id_of_a_log(folder: Path) -> None:
    file = folder / "broker.yaml"
    file.write_text('acceptedLogLosses: ["*"]\n')
    done = attempt(WAYBILL, "config", "check", "--broker-config", file)
    assert done.returncode == 64 and "acceptedLogLosses" in done.stderr


def test_a_removed_broker_may_return_empty(stack: contextlib.ExitStack, folder: Path) -> None:
    cluster = Peers(stack, folder, **FIRST_USE)
    *others, broker = cluster.brokers
    log_id = page(broker)["log"]["id"]
    erase(broker)
    for other in others:
        greetings = 'waybill_broker_requests_total{request_code="201020"'
        before = other.server.metric(greetings)
        configure(other, "clusterBrokers", ";".join(each.address for each in others))
        until("a new round", lambda: other.server.metric(greetings) > before)  # noqa: B023
    for other in others:
        configure(other, "clusterBrokers", ";".join(each.address for each in cluster.brokers))
    broker.server.start()
    assert page(broker)["log"]["ended"] == [log_id]
    assert not broker.server.metric(LOST)


def test_a_single_broker_hears_of_its_loss_from_the_operators_file(cluster: Cluster) -> None:
    (broker,) = cluster.brokers
    log = page(broker)["log"]
    (folder_of(broker) / "known-logs.json").write_text(json.dumps({"broker-0": log}))
    broker.server.stop()
    broker.server.start()
    assert not broker.server.metric(LOST)
    erase(broker)
    start_with_loss(broker)
    assert page(broker)["log"]["lost"] == [{"id": log["id"]}] and not is_ready(broker)


def test_an_ephemeral_log_is_no_loss_although_the_peers_remember_it(
    stack: contextlib.ExitStack, folder: Path
) -> None:
    broker = Peers(stack, folder, **FIRST_USE).brokers[1]
    log_id = page(broker)["log"]["id"]
    (folder_of(broker) / "known-logs.json").write_text(json.dumps({"*ephemeral": {}}))
    erase(broker)
    broker.server.start()
    assert page(broker)["log"]["ended"] == [log_id]
    assert not broker.server.metric(LOST)
