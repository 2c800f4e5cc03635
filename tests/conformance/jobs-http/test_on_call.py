"""The commands with which a team handles an incident through the libraries' endpoint."""

import contextlib
import json
from pathlib import Path

import pytest
from caller import Cluster
from harness.waiting import until
from test_one_address import Shell
from test_queues import FIRST_USE, JobQueue


class ShellAt(Shell):
    """Gives each command the option that names its server."""

    def __init__(self, option: str, address: str, **variables: str) -> None:
        super().__init__(**variables)
        self.server = [option, address]

    def words(self, line: str) -> list[str]:
        return super().words(line) + self.server


@pytest.fixture
def cluster(stack: contextlib.ExitStack, folder: Path) -> Cluster:
    cluster = Cluster(stack, folder, **FIRST_USE)
    cluster.sidecar = cluster.add_sidecar(queueManagementEnabled=True)
    return cluster


def test_failed_jobs_are_selected_and_dismissed(cluster: Cluster) -> None:
    queue, shell = JobQueue(cluster, "q"), ShellAt("--endpoint", cluster.sidecar.address)
    direct = ShellAt("--broker", cluster.brokers[0].address)
    for name, fields in {"a": {"tenant": "ann"}, "b": {"tenant": "bob"}, "c": {}, "d": {}}.items():
        queue.send(messageId=name, **fields)
        queue.report("nack", queue.receive()[0], retry=False, error=f"error of {name}")
    for each in (shell, direct):
        for option in ("--no-tenant", "--tenant="):
            jobs = each.json(f"job list --queue q --state failed {option}")["jobs"]
            assert sorted(job["messageId"] for job in jobs) == ["c", "d"]
            assert each.json(f"job list --queue q {option}")["counts"]["failed"] == 2
        for verb in ("redrive", "dismiss"):
            assert each.json(f"job {verb} --queue q --no-tenant --dry-run")["jobs"] == 2
            # An unset variable must change no job.
            each.fails(f"job {verb} --queue q --tenant=", 2, "--tenant")
    assert shell.text("job dismiss --queue q --tenant ann") == "1 job of q dismissed\n  a\n"
    assert direct.json("job dismiss --queue q --no-tenant --error of_c")["examples"] == ["c"]
    shell.fails("job dismiss --queue q --id a", 1, "no such job")
    assert shell.json("job dismiss --queue q --until 1h")["jobs"] == 0
    assert shell.json("job redrive --queue q --all")["examples"] == ["b", "d"]
    assert queue.status("a")["state"] == "failed"
    assert shell.json("job cancel --queue q --no-tenant")["examples"] == ["d"]


def test_a_hold_of_an_impossible_tenant_is_a_bad_request(cluster: Cluster) -> None:
    JobQueue(cluster, "q")
    for tenant in ("", "x" * 257):
        cluster.sidecar.call("queues/q/pause", {"tenant": tenant}, 400)


def test_a_team_learns_of_a_full_queue_and_gets_commands_that_it_may_run(cluster: Cluster) -> None:
    queue = JobQueue(cluster, "q", concurrencyLimit=1)
    shell = ShellAt("--endpoint", cluster.sidecar.address)
    queue.send(), queue.send()
    queue.receive(invisibleMs=600_000)
    assert "is full" not in shell.text("queue describe q")
    top = shell.text("top")
    assert "waybill queue update q --concurrency-limit N" in top and "waybill group" not in top
    shell.text("queue update q --max-unfinished 2")
    until("the queue is full", lambda: "the queue is full" in shell.text("queue describe q"))
    shell.text("queue pause q")
    assert "waybill queue resume" in shell.text("top")


def test_a_status_has_the_tenant_for_those_who_may_read_the_queue(cluster: Cluster) -> None:
    queue = JobQueue(cluster, "q")
    name = queue.send(tenant="acme")
    users = [
        {"accessKey": right, "secretKey": "s", "permissions": [{"topic": "q", "actions": [right]}]}
        for right in ("PUB", "SUB")
    ]
    file = cluster.folder / "users.yaml"
    file.write_text(json.dumps({"users": users}))
    guarded = cluster.add_sidecar(
        authenticationEnabled=True, authorizationEnabled=True, usersFilePath=file
    )

    def status(user: str) -> str:
        shell = ShellAt("--endpoint", guarded.address, access_key=user, secret_key="s")
        return shell.text(f"job status --queue q --id {name}")

    assert "  tenant     acme\n" in status("SUB") and "acme" not in status("PUB")
    queue.report("ack", queue.receive()[0])
    assert queue.status(name)["tenant"] == "acme"
