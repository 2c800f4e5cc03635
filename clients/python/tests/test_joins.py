"""Fan-out and join."""

import asyncio
import json
import os
import runpy
import time
from datetime import datetime, timezone

import app
import pytest
import waybill
from harness import LIMIT_S, ROOT, ports, servers
from harness.waiting import until
from support import APP, Cluster, Site, echo_on, reaches


def progress_of(parent, queue):
    """The text lasts only as long as the snooze."""
    return until("the parent snoozes", lambda: queue.drain() and parent.status().progress_text)


def age(site, run, minutes):
    """Makes the join `a` of the one ready job older."""
    checkpoint = json.loads(site.job(run.id)["checkpoint"])
    checkpoint["$waybill"]["joins"]["a"]["savedAt"] = (time.time() - 60 * minutes) * 1e3
    site.call("groups/q/retry", {"id": run.id})
    site.set_checkpoint(checkpoint)


def test_children_of_children_with_one_slot(site):
    queue, leaves = site.queue(), []

    @queue.job
    def tree(job, depth: int) -> int:
        if not depth:
            leaves.append(job.id)
            return 1
        if not job.checkpoint:
            job.save("mine")
        left = job.gather("left" * 10, [tree.call(depth - 1)] * 2)
        right = job.gather("right", [tree.call(0)]) + job.gather("none", [])
        assert (job.attempt, job.checkpoint) == (1, "mine")
        return sum(child.result() for child in left + right)

    run = tree.options(tenant="acme", priority=7).send(3)
    queue.drain()
    assert run.result(0) == len(leaves) == len(set(leaves)) == 15
    assert f"{run.id}/right/0" in leaves
    for id in leaves:
        message = site.job(id)["message"]
        assert (message["properties"]["tenant"], message["priority"]) == ("acme", 7)
    assert tree(waybill.Job(), 3) == 15


def test_every_end_of_a_child_counts(site):
    parents, children = site.queue(), site.queue("children")

    @children.job
    def child(job, fails=False):
        if fails:
            raise waybill.Fail("no")

    @parents.job
    def parent(job):
        expired = child.options(expires=datetime(2020, 1, 1, tzinfo=timezone.utc))
        calls = [child.call(), child.call(True), child.options(delay=600).call(), expired.call()]
        return [it.status().state for it in job.gather("a", calls)]

    run = parent.send()
    for queue in (parents, children, parents):
        queue.drain()
    assert progress_of(run, parents) == "3 of 4"
    child.get(f"{run.id}/a/2").cancel()
    parents.drain()
    assert run.result(0) == ["succeeded", "failed", "cancelled", "expired"]


def test_a_redrive_runs_only_the_failed_child(site):
    queue, begun = site.queue(), []

    @queue.job
    def child(job, number):
        begun.append(number)
        if number == 1 and begun.count(1) == 1:
            raise waybill.Fail("broken")
        return number

    @queue.job
    def parent(job):
        return [it.result() for it in job.gather("a", map(child.call, range(3)))]

    run = parent.send()
    queue.drain()
    assert "broken" in reaches(run, "failed").error
    site.act("redrive", run.id)
    site.act("redrive", f"{run.id}/a/1")
    queue.drain()
    assert run.result(0) == [0, 1, 2] and sorted(begun) == [0, 1, 1, 2]


def test_a_parent_that_died_in_mid_send_sends_the_rest(site, monkeypatch):
    monkeypatch.chdir(site.folder)
    app.leaf.options(id="parent/leaves/0").send(0)
    app.queue.drain()
    run = app.tree.options(id="parent").send(300)
    join = {"queue": "q", "count": 300, "hash": "js:0", "sent": 0, "ended": 0, "since": 2e12}
    site.set_checkpoint({"$waybill": {"joins": {"leaves": join}}})
    site.work(app.queue, 50)
    assert run.result() == sum(range(300)) and len(site.notes()) == 300


def test_a_parent_looks_less_often_while_no_child_has_begun(site):
    queue, child = site.queue(), echo_on(site.queue("children"))
    run = queue.job(name="parent")(lambda job: job.gather("a", [child.call(1)] * 2)).send()
    join = {"queue": "children", "count": 2, "hash": "js:0", "sent": 0, "ended": 0}
    site.set_checkpoint({"$waybill": {"joins": {"a": join | {"since": (time.time() - 200) * 1e3}}}})
    before = time.time()
    queue.drain()
    assert site.job(run.id)["nextAt"] / 1000 > before + 50
    child.get(f"{run.id}/a/1").cancel()
    queue.drain()
    assert site.job(run.id)["nextAt"] / 1000 < time.time() + 40


def test_a_parent_shows_why_it_cannot_send(stack, tmp_path):
    queue = Cluster(stack, tmp_path).queue()
    child = echo_on(waybill.Queue("away", client=waybill.Client(ports.address())))
    run = queue.job(name="parent")(lambda job: job.gather("a", [child.call(1)])).send()
    assert progress_of(run, queue).startswith("0 of 1; cannot connect")


def test_changed_calls_fail_the_parent(site):
    echo, values = echo_on(queue := site.queue()), iter(range(100))
    run = queue.job(name="parent")(lambda job: job.gather("a", [echo.call(next(values))])).send()
    queue.drain()
    assert "have changed" in reaches(run, "failed").error


def test_a_parent_in_an_ordered_queue_does_not_block_its_children(site):
    echo = echo_on(queue := site.queue(ordered=True))
    parent = queue.job(name="parent")(lambda job: job.gather("a", [echo.call(7)])[0].result())
    run = parent.options(order_key="k").send()
    queue.drain()
    assert run.result(0) == 7


@pytest.mark.parametrize("by_library", [True, False])
def test_a_cancel_reaches_all_descendants(site, by_library):
    queue, leaf = site.queue(), echo_on(site.queue("leaves"))
    middle = queue.job(name="middle")(lambda job: job.gather("b", [leaf.call(1)]))
    run = queue.job(name="root")(lambda job: job.gather("a", [middle.call()])).send()
    queue.drain()
    if by_library:
        run.cancel()
    else:
        site.act("cancel", run.id)
        queue.drain()
    assert middle.get(f"{run.id}/a/0").status().state == "cancelled"
    assert leaf.get(f"{run.id}/a/0/b/0").status().state == "cancelled"


def test_a_cancel_by_command_stops_a_running_child(site, monkeypatch):
    monkeypatch.setattr("waybill._attempt.PARENT_CHECK_S", 0.05)
    queue, begun = site.queue(), []

    @queue.job
    async def child(job):
        begun.append(job)
        await asyncio.Event().wait()

    run = queue.job(name="root")(lambda job: job.gather("a", [child.call()])).send()
    site.work(queue)
    until("the child runs", lambda: begun)
    site.act("cancel", run.id)
    until("the child stops", lambda: begun[0].stopping == "cancelled")
    reaches(child.get(begun[0].id), "cancelled")


@pytest.mark.parametrize("was_watching", [True, False])
def test_a_join_outlasts_the_results_of_its_children(stack, tmp_path, was_watching):
    site, begun = Cluster(stack, tmp_path), []
    parents, children = site.queue(), site.queue("children")
    last = echo_on(later := site.queue("later"))

    @children.job
    def child(job, letter):
        begun.append(letter)
        return letter * 300_000

    @parents.job
    def parent(job):
        parts = job.gather("a", map(child.call, "xy"))
        job.gather("b", [last.call(1)])
        return [part.result()[-1] for part in parts]

    run = parent.send()
    parents.drain()
    children.drain()
    if was_watching:
        age(site, run, 60)
        parents.drain()
        assert site.call("groups/q/run", {"tag": "waybill.ends"})["jobs"] == 2
        until("they snooze", lambda: parents.drain() and not site.counts()["scheduled"])
    site.admin("topic purge children --yes")
    site.admin("topic purge %RESULT%children --yes")
    if not was_watching:
        parents.drain()
        assert "the ends of 2 children" in reaches(run, "failed").error and not children.drain()
        site.act("redrive", run.id)
    for queue in (parents, children, parents, later, parents):
        queue.drain()
    assert run.result(0) == ["x", "y"] and len(begun) == (2 if was_watching else 4)
    site.call("groups/q/retry", {"all": True})
    parents.drain()
    assert {state for state, count in site.counts().items() if count} == {"succeeded"}


def test_nested_joins_end_in_a_full_queue(site):
    queue = site.queue(max_unfinished=1, retries=0)
    echo = echo_on(queue)

    @queue.job
    def tree(job, depth: int) -> int:
        if not depth:
            return int(site.job(echo.send(1).id)["message"]["properties"]["waybill-depth"])
        return sum(child.result() for child in job.gather("a", [tree.call(depth - 1)] * 2))

    run = tree.send(2)
    site.work(queue, 8)
    assert run.result() == 4 * 3 and run.status().attempts == 1


def test_only_a_failure_reads_as_retrying(site):
    queue = site.queue()

    @queue.job
    def wait(job, has_failed):
        raise (waybill.RetryAfter if has_failed else waybill.Snooze)(600)

    runs = wait.send(True), wait.send(False)
    queue.drain()
    assert [run.status().state for run in runs] == ["retrying", "snoozed"]
    listed = site.call("groups/q/jobs?state=retrying")["jobs"]
    assert [job["messageId"] for job in listed if job.get("snoozed")] == [runs[1].id]


@pytest.mark.soak
def test_parents_that_fill_the_log_still_end(stack, tmp_path):
    limits = {"logBytesMax": 4 << 20, "mappedFileSizeCommitLog": 1 << 20, "maxMessageSize": 1 << 18}
    endpoint = stack.enter_context(servers.standalone(tmp_path, broker=limits))["endpoint"]
    site, sent, attempts = Site(stack, tmp_path, endpoint), [], {}
    echo = echo_on(queue := site.queue())

    @queue.job
    def parent(job, pad):
        assert [it.result() for it in job.gather("a", map(echo.call, range(3)))] == [0, 1, 2]
        attempts[job.id] = job.attempt

    queue.drain()
    with pytest.raises(ConnectionError, match="503"):
        until(
            "a refusal", lambda: sent.append(site.send("parent", {"pad": os.urandom(50_000).hex()}))
        )
    site.work(queue)
    until("all parents end", lambda: attempts == dict.fromkeys(sent, 1), limit_s=240)


@pytest.mark.soak
def test_joins_outlast_a_scale_down(stack, tmp_path):
    update_config, count_left, transfer = 25, 200906, 200950
    call = runpy.run_path(ROOT / "tests/conformance/remoting.py")["call"]
    site, begun = Cluster(stack, tmp_path, brokers=3), []
    queue, (staying, *leaving) = site.queue(), site.brokers

    @queue.job
    def child(job, number):
        begun.append(job.id)
        return number

    @queue.job
    def parent(job):
        calls = [child.call(1), child.call(2), child.options(delay=3600).call(3)]
        return [it.result() for it in job.gather("a", calls)]

    def is_drained(broker):
        call(broker.address, transfer, {"targets": staying.address}, b"", LIMIT_S)
        return not json.loads(call(broker.address, count_left, {}, b"", LIMIT_S).body)["topics"]

    runs = [parent.send() for _ in range(30)]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("waybill._join.SAVE_EVERY_MS", 0)
        site.work(queue, 4)
        until(
            "all have saved",
            lambda: all('"saved":' in site.job(it.id).get("checkpoint", "") for it in runs),
        )
        for broker in leaving:
            call(broker.address, update_config, {}, b"brokerPermission=4", LIMIT_S)
        for broker in leaving:
            until("the broker is empty", lambda broker=broker: is_drained(broker))
    for server in (site.sidecar, *leaving):
        server.kill()
    stack.callback(servers.sidecar(tmp_path / "after", staying.address, site.endpoint).kill)
    site.call("groups/q/run", {"tag": "child"})
    assert [run.result() for run in runs] == [[1, 2, 3]] * 30 and len(begun) == 90


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_ten_thousand_children_outlast_kills(stack, tmp_path):
    site = Cluster(stack, tmp_path, brokers=3)
    run = site.queue(retries=50).job(app.tree.__wrapped__).send(10_000)
    for done, broker in zip((1, 3000, 6000), site.brokers, strict=True):
        worker = site.start(APP, json.dumps({"concurrency": 50}))
        until("children run", lambda done=done: len(site.notes()) >= done)
        worker.kill()
        broker.kill()
        broker.start()
    site.start(APP, json.dumps({"concurrency": 50}))
    assert run.result() == sum(range(10_000))
    assert len(set(site.notes())) == 10_000 and len(site.notes()) <= 10_000 + 3 * 100


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_a_thousand_waiting_parents_leave_room_for_their_children(site):
    async def main():
        runs = await asyncio.gather(*(app.tree.asend(3) for _ in range(1000)))
        return await asyncio.gather(*(run.aresult() for run in runs))

    site.start(APP, json.dumps({"concurrency": 10}))
    assert asyncio.run(main()) == [3] * 1000 and len(site.notes()) == 3000
