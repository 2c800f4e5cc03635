"""Each call of a join gets its own result, and no code can swallow a wait."""

import asyncio
import contextlib
import contextvars
import json
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import msgspec
import pytest
import waybill
from harness import command, servers
from harness.waiting import until
from support import Site, echo_on, reaches

LONG = 10**30


def call(body: object, tag: str = "f", **fields: object) -> dict[str, object]:
    return {"tag": tag, "body": body if isinstance(body, str) else json.dumps(body), **fields}


def noted(**metadata: str) -> dict[str, object]:
    return call({}, properties={f"waybill-meta-{key}": text for key, text in metadata.items()})


class Parent:
    """A job that a worker runs over plain HTTP. Each child's result is its index."""

    def __init__(self, site: Site) -> None:
        self.site = site
        echo_on(site.queue()).options(id="p").send(0)
        self.handle = site.call("groups/q/receive", {})["messages"][0]["receiptHandle"]

    def post(self, path: str, **fields: object) -> Any:
        return json.loads(servers.fetch(self.site.endpoint, f"/v1/{path}", json.dumps(fields))[1])

    def join(self, name: str, **fields: object) -> Any:
        return self.post(f"leases/{self.handle}/joins/{name}", **fields)

    def run_children(self, name: str, children: list[dict[str, object]]) -> None:
        self.join(name, children=children)
        ended = 0
        while ended < len(children):
            jobs = self.site.call("groups/q/receive", {"batchSize": 256})["messages"]
            acks = [
                {"receiptHandle": job["receiptHandle"], "result": job["messageId"].split("/")[-1]}
                for job in jobs
            ]
            self.post("leases/ack", entries=acks)
            ended += len(jobs)
        until("the join ends", lambda: self.join(name)["state"] == "ended")


def indexes(answer: Any) -> list[int]:
    return [int(child["result"]) for child in answer["children"]]


def test_the_same_calls_are_matched_and_others_are_named(site: Site) -> None:
    parent = Parent(site)
    one, two = call({"a": 1}), call({"a": 2})
    more = [call({"a": 2, "new": 0}), call({"a": 1, "new": 0})]
    tenants = [call({}, tenant="x"), call({}, tenant="y")]
    rows: list[tuple[list[Any], list[Any], list[int] | str]] = [
        ([one, two, one], [two, one, one], [1, 0, 2]),
        ([call("x"), call("y")], [call("y"), call("x")], [1, 0]),
        ([call({"a": {"x": "ü", "y": 1}})], [call('{"a":{"y":1,"x":"ü"}}')], [0]),
        ([call([LONG]), call([LONG + 1])], [call([LONG + 1]), call([LONG])], [1, 0]),
        ([call({"a": LONG}), two], [two, call({"a": LONG + 1})], "in the argument a"),
        (tenants, tenants[::-1], [1, 0]),
        ([call({})], tenants[:1], "in the tenant"),
        (tenants[:1], [call({})], "in the tenant"),
        ([call({})], [call({}, messageGroup="k")], "in the order key"),
        # Metadata tells equal calls apart, and fails none.
        ([noted(u="a"), noted(u="b")], [noted(u="b"), noted(u="a")], [1, 0]),
        ([noted(u="a"), noted()], [noted(), noted(u="b")], [1, 0]),
        ([noted(u="a", r="1"), noted(u="b", r="1")], [noted(u="b"), noted(u="a")], [1, 0]),
        ([noted(u="a", r="1"), noted(u="b")], [noted(u="b", r="2"), noted(u="a", r="2")], [1, 0]),
        ([noted(r="1"), noted(r="2")], [noted(r="3"), noted(r="4")], [0, 1]),
        # In the rollout of an added argument, either run can be the newer one.
        ([one, two], more, [1, 0]),
        (more, [one, two], [1, 0]),
        ([one, more[1]], [more[1], one], [1, 0]),
        ([one], [call({"b": 1})], "in the argument a, the argument b"),
        ([call({"a": [1, 2]})], [call({"a": [2, 1]})], "in the argument a"),
        ([one, one, two], [one, two, two], "call 2, of the function f, has no child"),
        ([call({}, "redact")], [call({}, "translate")], "/0 is of the function redact"),
        ([call("x")], [call({})], "in the body"),
        ([one, two], [one], "there are 1 in place of 2"),
        ([one], [], "there are 0 in place of 1"),
    ]
    for number, (first, later, expected) in enumerate(rows):
        parent.run_children(str(number), first)
        answer = parent.join(str(number), children=later)
        if isinstance(expected, list):
            assert indexes(answer) == expected, (first, later)
        else:
            error = answer["error"]
            assert error["code"] == "JOIN_FAILED" and expected in error["message"], error
            assert "make the same calls" in error["message"]
    assert "in place of q" in parent.join("0", queue="other", calls=[one] * 3)["error"]["message"]


def test_a_wide_join_is_matched_in_batches_that_may_be_repeated(site: Site) -> None:
    parent, children = Parent(site), [call({"n": n}) for n in range(1030)]
    parent.run_children("a", children)
    later = children[::-1]

    def give(first: int, field: str = "calls") -> Any:
        return parent.join("a", count=len(later), first=first, **{field: later[first:][:500]})

    states = [(it["state"], it["stored"]) for it in map(give, (500, 0, 500, 500))]
    assert states == [("matching", stored) for stored in (0, 500, 1000, 1000)]
    answer = give(1000)
    assert answer["order"] == [*range(1030)][::-1] and indexes(answer) == [*range(answer["next"])]
    # A caller that reads by position gets no page in another order than its own.
    assert [give(first, "children")["state"] for first in (0, 500)] == ["new", "new"]
    assert "give them as calls" in give(1000, "children")["error"]["message"]
    rest = parent.join("a", withCalls=True, **{"from": 1027})["children"]
    assert [child["message"]["body"] for child in rest] == [it["body"] for it in children[1027:]]


@pytest.mark.parametrize("option, result", [("", "2\n1"), ("--with-calls", "a\t1\nb c\t2")])
def test_the_command_gives_each_line_its_own_result(site: Site, option: str, result: str) -> None:
    site.queue().job(name="unused")(lambda job: None).send().cancel()
    script = f"""
        [ "$WAYBILL_TAG" = count ] && exec wc -w
        if [ -e begun ]; then lines='b c,a'; else lines='a,b c'; touch begun; fi
        counts=$(echo "$lines" | tr , '\\n' | "$0" job join parts --tag count {option}) || exit
        printf %s "$counts"
    """
    words = [command.WAYBILL, "work", "--queue", "q", "--result", "--"]
    words += ["sh", "-c", script, command.WAYBILL]
    with command.running(*words, cwd=site.folder, env=site.variables):
        id = site.send("total", "-")
        until("the parent ends", lambda: site.job(id)["state"] == "succeeded")
    assert site.job(id)["result"] == result


@dataclass
class Row:
    labels: set[int]


class Renamed(msgspec.Struct, rename="camel"):
    page_labels: set[int]


def test_a_set_in_a_call_has_no_order(site: Site) -> None:
    queue = site.queue()
    # These two collide in a small table, so each set lists them as they were added.
    rows = [Row({0, 8}), Row({8, 0})]
    renamed = [Renamed({0, 8}), Renamed({8, 0})]

    @queue.job
    def child(job: waybill.Job, rows: list[Row], other: Renamed) -> int:
        return sum(rows[0].labels)

    @queue.job
    def parent(job: waybill.Job) -> int:
        return job.gather("a", [child.call([rows.pop()], renamed.pop())])[0].result()

    run = parent.send()
    queue.drain()
    assert run.result(0) == 8


def test_a_function_makes_its_calls_once_even_if_it_makes_none(site: Site) -> None:
    queue, rows = site.queue(), [Row({1})]

    @queue.job
    def child(job: waybill.Job, row: Row) -> set[int]:
        return row.labels

    @queue.job
    async def parent(job: waybill.Job) -> bool:
        async def make_calls() -> list[waybill.Call[set[int]]]:
            # This join must not wait for the one around it.
            await job.agather("inner", [child.call(Row(set()))])
            return [child.call(rows.pop())]

        none = await job.agather("none", lambda: [] if rows else [child.call(Row(set()))])
        (made,) = await job.agather("made", make_calls)
        found = (none, made.function, made.arguments, made.result())
        return found == ([], "child", {"row": Row({1})}, {1})

    run = parent.send()
    queue.drain()
    assert run.result(0) is True


def test_a_hook_sees_the_wait_that_its_function_has_caught(site: Site) -> None:
    queue, seen = site.queue(), []
    echo = echo_on(site.queue("children"))

    @queue.around_job
    @contextlib.contextmanager
    def transaction(job: waybill.Job) -> Iterator[None]:
        try:
            yield
        except waybill.Snooze:
            seen.append("rollback")
            raise

    @queue.job
    async def parent(job: waybill.Job) -> int:
        joins = [job.agather(name, [echo.call(1)]) for name in "ab"]
        return len(await asyncio.gather(*joins, return_exceptions=True))

    run = parent.send()
    queue.drain(raise_errors=True)
    reaches(run, "snoozed")
    assert set(seen) == {"rollback"} and len(site.job(run.id)["waitsFor"]) == 2


def test_a_join_in_flight_commits_nothing_after_a_caught_wait(site: Site) -> None:
    queue, rows = site.queue(), []
    echo = echo_on(site.queue("children"))

    @queue.job
    async def parent(job: waybill.Job) -> None:
        pending: list[str] = []

        async def commit() -> None:
            if asyncio.current_task() is slow:
                await asyncio.sleep(0.5)
            rows.extend(pending)

        async def make_calls() -> list[waybill.Call[Any]]:
            try:
                await job.agather("inner", [echo.call(1)])
            except waybill.Snooze:
                pending.append("a false answer")
            return []

        job.before_save(commit)
        slow = asyncio.create_task(job.agather("list", [echo.call(2)]))
        await asyncio.gather(slow, job.agather("made", make_calls), return_exceptions=True)

    run = parent.send()
    queue.drain(raise_errors=True)
    reaches(run, "snoozed")
    assert not rows and len(site.job(run.id)["waitsFor"]) == 2


def test_a_context_that_outlives_a_waiting_run_can_send(site: Site) -> None:
    queue, contexts = site.queue(), []
    echo = echo_on(site.queue("children"))

    @queue.job
    def parent(job: waybill.Job) -> None:
        contexts.append(contextvars.copy_context())  # as a new task or timer does
        job.gather("a", [echo.call(1)])

    run = parent.send()
    queue.drain(raise_errors=True)
    reaches(run, "snoozed")
    reaches(contexts[0].run(echo.send, 2), "waiting")
