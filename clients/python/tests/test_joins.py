"""Fan-out and join."""

import asyncio
import json
import os
import runpy
from datetime import UTC, datetime

import app
import pytest
import waybill
from harness import LIMIT_S, ROOT, command, servers
from harness.waiting import until
from support import APP, Cluster, Site, echo_on, reaches


def progress_of(parent, queue):
    queue.drain()
    return parent.status().progress_text


def lease(site, path, fields, handle):
    status, body = servers.fetch(site.endpoint, f"/v1/leases/{handle}/{path}", json.dumps(fields))
    return status, json.loads(body)


def receive(site):
    return site.call("groups/q/receive", {"waitMs": 20_000})["messages"][0]["receiptHandle"]


def results(runs):
    return [run.result() for run in runs]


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
        expired = child.options(expires=datetime(2020, 1, 1, tzinfo=UTC))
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


def namesakes(site):
    """Starts a parent with one id in each of two queues, whose children share a third."""
    queues = [site.queue(name) for name in ("invoices", "shipping", "parts")]
    echo = echo_on(queues[2])

    def total(job, numbers: list[int]) -> int:
        return sum(results(job.gather("parts", [echo.call(number) for number in numbers])))

    first, second = (queue.job(total).options(id="order") for queue in queues[:2])
    return queues, echo, [first.send([1, 2]), second.send([100, 200])]


@pytest.mark.parametrize("brokers", [1, 3])
def test_parents_with_one_id_get_their_own_results(stack, tmp_path, brokers):
    site = Cluster(stack, tmp_path, brokers=brokers)
    queues, _, runs = namesakes(site)
    for queue in queues:
        site.work(queue)
    assert [run.result(LIMIT_S) for run in runs] == [3, 300]


def test_a_parent_does_not_take_the_children_of_one_that_has_ended(site):
    (invoices, shipping, parts), echo, runs = namesakes(site)
    site.work(parts)
    site.work(invoices)
    assert runs[0].result(LIMIT_S) == 3
    site.work(shipping)
    assert runs[1].result(LIMIT_S) == 300
    assert echo.get("order/parts/0").result(0) == 1


def test_a_cancel_spares_the_children_of_a_parent_with_the_same_id(site):
    (invoices, shipping, parts), echo, runs = namesakes(site)
    invoices.drain()
    shipping.drain()
    runs[0].cancel()
    reaches(echo.get("order/parts/1"), "cancelled")
    site.work(parts)
    site.work(shipping)
    assert runs[1].result(LIMIT_S) == 300


def test_a_parent_that_died_in_mid_send_sends_the_rest(site, monkeypatch):
    monkeypatch.chdir(site.folder)
    app.leaf.options(id="parent/leaves/0").send(0)
    app.queue.drain()
    run = app.tree.options(id="parent").send(300)
    join = {"queue": "q", "count": 300, "hash": "js:0", "sent": 0, "ended": 0, "since": 2e12}
    site.set_checkpoint({"$waybill": {"joins": {"leaves": join}}})
    site.work(app.queue, 50)
    assert run.result() == sum(range(300)) and len(site.notes()) == 300


def test_waiting_parents_start_twice_and_say_what_they_wait_for(stack, tmp_path):
    site, starts = Cluster(stack, tmp_path, brokers=3), []
    queue, child = site.queue(), echo_on(children := site.queue("children"))

    @queue.job
    def parent(job, number):
        starts.append(number)
        return results(job.gather("a", [child.call(number), child.call(-number)]))

    runs = [parent.send(number) for number in range(9)]
    site.work(queue)
    until("all wait", lambda: site.counts()["retrying"] == 9)
    job = site.job(runs[0].id)
    assert job["waitsFor"] == [{"name": "a", "queue": "children", "count": 2, "ended": 0}]
    assert (job["reason"]["reason"], job["reason"]["needsWorker"]) == ("children", False)
    assert job["progress"]["text"] == "0 of 2" and not {"nextAt", "checkpoint"} & set(job)
    assert "the children of a join" in site.admin("queue describe q")
    site.work(children, 4)
    assert results(runs) == [[number, -number] for number in range(9)]
    assert sorted(starts) == sorted([*range(9)] * 2)


def test_a_full_queue_gets_the_rest_of_the_first_calls(site):
    queue, runs = site.queue(), []
    child = echo_on(children := site.queue("children", max_unfinished=1))

    @queue.job
    def parent(job):
        runs.append(job)
        numbers = range(600 if len(runs) == 1 else 1)
        return sum(results(job.gather("a", lambda: map(child.call, numbers))))

    run = parent.send()
    assert "has reached its bound" in progress_of(run, queue)
    site.work(queue)
    site.work(children, 50)
    assert run.result() == sum(range(600))


def test_joins_use_no_part_of_the_checkpoint(site):
    echo = echo_on(queue := site.queue())

    @queue.job
    def parent(job):
        job.save("x" * 8000)
        return [job.gather(f"{step:064}", [echo.call(step)])[0].result() for step in range(5)]

    run = parent.send()
    queue.drain()
    assert run.result(0) == [*range(5)]


@pytest.mark.parametrize(
    "fault, cause",
    [("key", "could never end"), ("ancestor", "could never end"), ("name", "two joins")],
)
def test_a_join_that_cannot_work_fails_its_parent(site, fault, cause):
    echo = echo_on(queue := site.queue(ordered=True))

    @queue.job
    def parent(job, fault):
        if fault == "ancestor":
            job.gather("a", [parent.call("key")])[0].result()
        job.gather("a", [echo.options(order_key="k" if fault == "key" else None).call(1)])
        job.gather("a", [echo.call(2)])

    run = parent.options(order_key="k").send(fault)
    queue.drain()
    assert cause in reaches(run, "failed").error


def test_a_childs_timeout_cannot_exceed_its_queues(site):
    queue = site.queue(retries=0)
    echo = echo_on(queue)

    @queue.job
    def parent(job):
        job.gather("a", [echo.options(job_timeout=86_400).call(1)])

    run = parent.send()
    queue.drain()
    assert "exceeds that of the job queue" in reaches(run, "failed").error


def test_children_cannot_have_another_endpoint(stack, tmp_path):
    site = Cluster(stack, tmp_path)
    # The library cannot know that this is the same server.
    client = waybill.Client(site.endpoint.replace("127.0.0.1", "localhost"))
    child, queue = echo_on(waybill.Queue("away", client=client)), site.queue()
    run = queue.job(name="a")(lambda job: job.gather("a", [child.call(1)])).send()
    queue.drain()
    assert "give their queue the parent's client" in reaches(run, "failed").error


def test_a_parent_with_a_distant_join_in_its_checkpoint_fails_and_keeps_it(site):
    queue, begun = site.queue(), []
    run = queue.job(name="root")(lambda job: begun.append(job)).options(id="root").send()
    join = {"queue": "away", "count": 2, "hash": "", "sent": 2, "ended": 1, "since": 2, "saved": 1}
    site.set_checkpoint({"$waybill": {"joins": {"a": join}}})
    ends = {"tag": "waybill.ends", "messageId": "root/a/ends/2/0", "body": '{"ends": {}}'}
    servers.fetch(site.endpoint, "/v1/topics/q/messages", json.dumps(ends))
    queue.drain()
    assert "root/a/N of queue away" in reaches(run, "failed").error and not begun
    assert json.loads(site.job("root")["checkpoint"])["$waybill"]["joins"] == {"a": join}
    copy = site.job(ends["messageId"])
    assert copy["state"] != "succeeded" and copy["message"]["body"] == ends["body"]


def test_plain_calls_are_checked_before_any_child_is_sent(site):
    echo_on(site.queue()).send(0)
    handle, good = receive(site), {"body": {"a": 1}}
    for path, fields, status in [
        ("nack", {"until": {"children": ["a"]}}, 400),
        ("nack", {"until": {"signal": "a"}}, 400),
        ("joins/a%20b", {}, 400),
        ("joins/a", {"children": [good, {"body": "x", "messageId": "own"}]}, 400),
        ("joins/a", {"children": [good, {"body": "x", "messageGroup": "k"}]}, 400),
        ("joins/a", {"children": [good | {"properties": {"uniqueKey": "u"}}]}, 400),
        ("joins/a", {"children": [good], "queue": "misspelt"}, 404),
        ("joins/a", {"children": [good], "count": 2_000_000}, 400),
        ("joins/a", {"children": [good], "count": 2}, 200),
        ("nack", {"until": {"children": ["a"]}}, 400),
    ]:
        assert lease(site, path, fields, handle)[0] == status, (path, fields)
    refusal = lease(site, "joins/a", {"children": [good], "queue": "%DLQ%k"}, handle)
    assert refusal[0] == 400 and "escape" not in str(refusal[1])
    assert not site.counts()["waiting"]
    rest = {"children": [good], "count": 2, "first": 1}
    assert lease(site, "joins/a", rest, handle)[1]["state"] == "waiting"
    assert lease(site, "nack", {"until": {"children": ["a"]}, "delayMs": 1}, handle)[0] == 200
    assert lease(site, "joins/a", {}, handle)[0] == 409
    until("the wait times out", lambda: site.counts()["waiting"] == 3)


def test_a_shell_script_joins_with_curl(site):
    assert command.run(ROOT / "examples/http/join.sh", env=site.variables) == "3\n"


def test_a_program_joins_with_the_command(site):
    site.queue().job(name="unused")(lambda job: None).send().cancel()
    script = """
        [ "$WAYBILL_TAG" = count ] && exec wc -w
        echo run >> starts
        counts=$(tr , '\\n' | "$0" job join parts --tag count) || exit
        printf %s "$counts"
    """
    words = [command.WAYBILL, "work", "--queue", "q", "--result", "--"]
    words += ["sh", "-c", script, command.WAYBILL]
    with command.running(*words, cwd=site.folder, env=site.variables):
        id = site.send("total", "one two,three")
        until("the parent ends", lambda: site.job(id)["state"] == "succeeded")
    assert (site.job(id)["result"], site.job(id)["attempts"]) == ("2\n1", 1)
    assert (site.folder / "starts").read_text() == "run\n" * 2


def test_a_join_of_an_older_library_goes_on_and_is_cancelled(site):
    queue, child = site.queue(), echo_on(site.queue("children"))
    run = queue.job(name="root")(lambda job: job.gather("a", [])).options(id="root").send()
    other = child.options(id="root/a/1").send(0)
    own = {"messageId": "root/a/0", "body": "{}", "properties": {"waybill-parent": "q/root"}}
    servers.fetch(site.endpoint, "/v1/topics/children/messages", json.dumps(own))
    join = {"queue": "children", "count": 2, "hash": "js:0", "sent": 2, "ended": 0, "since": 2e12}
    site.set_checkpoint({"$waybill": {"joins": {"a": join}}})
    assert progress_of(run, queue) == "0 of 2"
    run.cancel()
    reaches(child.get("root/a/0"), "cancelled")
    assert other.status().state == "waiting", "it does not name this parent"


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
    reaches(middle.get(f"{run.id}/a/0"), "cancelled")
    reaches(leaf.get(f"{run.id}/a/0/b/0"), "cancelled")


def test_a_cancel_by_command_stops_a_running_child(site):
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


def test_a_join_outlasts_a_flood(stack, tmp_path):
    limits = {"logBytesMax": 4 << 20, "mappedFileSizeCommitLog": 1 << 20, "maxMessageSize": 1 << 19}
    banner = stack.enter_context(servers.standalone(tmp_path, broker=limits))
    site, begun = Site(stack, tmp_path, banner["endpoint"]), []
    parents, children = site.queue(), site.queue("children")
    last = echo_on(later := site.queue("later"))
    command.waybill("topic", "create", "flood", "--retention", "1h", "--broker", banner["broker"])

    @children.job
    def child(job, letter):
        begun.append(letter)
        return letter * 300_000

    @parents.job
    def parent(job):
        parts = job.gather("a", map(child.call, "xy"))
        return [part.result()[-1] for part in parts + job.gather("b", [last.call("z")])]

    def is_dropped():
        flood = json.dumps({"body": os.urandom(100_000).hex()})
        servers.fetch(site.endpoint, "/v1/topics/flood/messages", flood)
        path = f"/v1/topics/children/groups/children/jobs/{run.id}%2Fa%2F1"
        return servers.fetch(site.endpoint, path)[0] == 404

    run = parent.send()
    for queue in (parents, children, parents):
        queue.drain()
    until("retention drops the result", is_dropped, every_s=0.03)
    site.work(later)
    site.work(parents)
    assert run.result(LIMIT_S) == ["x", "y", "z"] and sorted(begun) == ["x", "y"]


def test_a_purged_child_fails_its_parent_whose_redrive_sends_it_again(stack, tmp_path):
    site = Cluster(stack, tmp_path)
    child, queue = echo_on(children := site.queue("children")), site.queue()
    run = queue.job(name="a")(lambda job: job.gather("a", [child.call(1)])[0].result()).send()
    queue.drain()
    site.admin("topic purge children --yes")
    site.act("retry", run.id)  # The broker would take up to a minute to notice.
    site.work(queue)
    assert "the ends of 1 children" in reaches(run, "failed").error
    site.act("redrive", run.id)
    site.work(children)
    reaches(run, "succeeded")
    assert run.result(0) == 1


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
    site.work(queue, 4)
    for run in runs:
        until("two children end", lambda run=run: run.status().progress_text == "2 of 3")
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
