"""Counts by function, tenant and cause, ranges of time, and held tenants, on three brokers."""

import contextlib
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from test_homes import Homes
from test_managing import act, listed
from test_queues import FIRST_USE, JobQueue, refusal


@pytest.fixture
def cluster(stack: contextlib.ExitStack, folder: Path) -> Homes:
    return Homes(stack, folder, **FIRST_USE)


def totals(answer: Any) -> list[tuple[str, int]]:
    return [(group["name"], sum(group["counts"].values())) for group in answer["groups"]]


def test_failures_are_counted_and_redriven_by_cause_tenant_and_time(cluster: Homes) -> None:
    queue = JobQueue(cluster, "q")
    for number in range(12):
        tenant = "ann" if number < 9 else "bob"
        queue.send(messageId=f"job-{number}", tenant=tenant, tag="bill" if number % 3 else "mail")
        error = f"no order {number}" if number < 10 else "<down>"
        queue.report("nack", queue.receive()[0], retry=False, error=error)

    def counts(query: str, status: int = 200) -> Any:
        return queue.sidecar.call(f"{queue.group}/counts?{query}", status=status)

    assert totals(counts("by=cause")) == [("no order #", 10), ("<down>", 2)]
    assert totals(counts("by=function&tenant=bob")) == [("bill", 2), ("mail", 1)]
    largest = counts("by=tenant&state=failed&max=1")
    assert totals(largest) == [("ann", 9)] and largest["moreGroups"]
    assert largest["counts"]["failed"] == 12
    for wrong in ["by=colour", "by=tenant&max=1001", "tenant=", "since=2&until=1", "since=now"]:
        counts(wrong, 400)
    assert totals(cluster.run("job list --queue q --by tenant --function mail --since 1h")) == [
        ("ann", 3),
        ("bob", 1),
    ]

    jobs = queue.sidecar.call(f"{queue.group}/jobs?state=failed")["jobs"]
    assert {(job["tenant"], job["tag"]) for job in jobs[:1]} == {("bob", "bill")}
    middle = jobs[5]["endedAt"]
    later = sorted(job["messageId"] for job in jobs if job["endedAt"] >= middle)
    assert sorted(listed(queue, f"failed&since={middle}")) == later
    assert counts(f"until={middle}")["counts"]["failed"] == 12 - len(later)
    assert cluster.run(f"job redrive --queue q --since {middle} --dry-run")["jobs"] == len(later)
    assert sorted(listed(queue, f"failed&cause={quote('<down>')}")) == ["job-10", "job-11"]
    assert act(queue, "redrive", cause="no order #", tenant="bob")["examples"] == ["job-9"]
    assert cluster.run("job cancel --queue q --until 1h --dry-run")["jobs"] == 0
    assert act(queue, "cancel", since=middle)["examples"] == ["job-9"]


def test_a_held_tenant_waits_at_every_broker_until_it_is_released(cluster: Homes) -> None:
    queue = JobQueue(cluster, "q")
    assert cluster.run("queue pause q --tenant ann")["queue"]["heldTenants"] == ["ann"]
    held = [queue.send("held", tenant="ann") for _ in range(6)]
    for _ in range(6):
        queue.send("free", tenant="bob")
    assert queue.finish(6) == ["free"] * 6
    assert not queue.receive(waitMs=0)
    assert queue.status(held[0])["reason"]["sentence"] == "the tenant is held (ann)"
    described = cluster.run("queue describe q")
    assert not described["paused"] and described["heldTenants"] == ["ann"]
    assert [(it["reason"], it["count"]) for it in described["reasons"]] == [("tenant_held", 6)]

    assert "heldTenants" not in cluster.run("queue resume q --tenant ann")["queue"]
    assert queue.finish(6) == ["held"] * 6
    JobQueue(cluster, "ordered", ordered=True)
    assert "no tenants" in refusal(cluster.brokers[0], "queue pause ordered --tenant ann")
