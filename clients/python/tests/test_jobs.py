"""Arguments, options, outcomes and reports of single jobs."""

import asyncio
import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta

import pytest
import waybill
from harness import LIMIT_S
from harness.waiting import until
from support import echo_on, reaches


@dataclass
class Cut:
    day: date
    data: bytes


def test_annotations_restore_arguments_and_results(site):
    import pydantic

    class Order(pydantic.BaseModel, strict=True):
        due_on: date = pydantic.Field(alias="dueOn")

    queue, day = site.queue(), date(2027, 1, 2)

    @queue.job
    def pack(job, cut: "Cut", orders: list[Order], *, self: int = 7) -> tuple[Cut, Order, int]:  # noqa: UP037
        assert cut.day == orders[0].due_on == day
        return cut, orders[0], self

    run = pack.send(Cut(day, b"\xff"), [Order(dueOn=day)])
    wire = {"cut": {"day": "2027-01-02", "data": "/w=="}, "orders": [{"dueOn": "2027-01-02"}]}
    assert json.loads(site.job(run.id)["message"]["body"]) == wire
    by_curl = pack.get(site.send("pack", wire | {"self": 8}))
    invalid = pack.get(site.send("pack", wire | {"orders": [{"dueOn": 1}]}))
    assert queue.drain() == 3
    assert run.result() == (Cut(day, b"\xff"), Order(dueOn=day), 7)
    assert by_curl.result()[2] == 8
    assert "dueOn" in reaches(invalid, "failed").error


def test_mistakes_are_raised_where_they_are_made(site):
    queue = site.queue()
    echo = echo_on(queue)

    def add(x: int, y: int = 1): ...

    for mistake, text in [
        (lambda: queue.job(add), "add needs a first parameter"),
        (lambda: queue.job("name"), "name='name'"),
        (lambda: echo.options(id=17), "id must be a str"),
        (lambda: echo.options(tenant=17), "tenant must be a str"),
        (lambda: echo.options(delay="5m"), "seconds or a timedelta"),
        (lambda: queue.schedule("* * * * *", echo), "function.call"),
        (lambda: waybill.Job().gather("a", [echo.get("sent")]), "function.call"),
        (lambda: waybill.Job().save(float("inf")), "not JSON"),
        (lambda: echo.send(), "missing"),
        (lambda: echo.send(1, 2), "too many.*first parameter, job, is the Job"),
        (lambda: echo.send(1, value=2), "multiple"),
        (lambda: echo.send(1, other=2), "unexpected"),
        (lambda: echo.send(object()), "not JSON"),
        (lambda: echo.options(priority=10), "0 to 9"),
        (lambda: echo.options(delay=datetime(2030, 1, 1)), "no time zone"),
        (lambda: echo.get(""), "id must be"),
        (lambda: queue.job(name="echo")(lambda job: 1), "has the name"),
        (lambda: queue.job(name="waybill.tick")(lambda job: 1), "invalid name"),
        (lambda: queue.job(name="a")(lambda: 1), "first parameter"),
        (lambda: queue.job(name="a")(lambda job, *rest: 1), "by name"),
        (lambda: queue.work(0), "concurrency"),
        (lambda: site.queue("empty").work(), "no functions"),
        (lambda: waybill.Queue("a/b"), "invalid queue name"),
        (lambda: waybill.Job().save("x" * 9000), "store the data elsewhere"),
    ]:
        with pytest.raises((TypeError, ValueError), match=text):
            mistake()


def test_bad_jobs_fail_alone(site):
    queue = site.queue()

    @queue.job
    def make(job, kind: str):
        return {"object": object(), "huge": "x" * (5 << 20), "surrogate": "\udc80"}.get(kind, kind)

    results = [make.send(kind) for kind in ("object", "huge", "surrogate")]
    bodies = ["{", "[]", "{}", {"kind": 1}]
    arguments = [make.get(site.send("make", body)) for body in bodies]
    arguments.append(make.get(site.send("make", None, bodyBase64="/w==")))
    good = make.send("17")
    queue.drain()
    assert good.result() == "17"
    for runs, text in ((results, "the result"), (arguments, "invalid arguments for make")):
        for run in runs:
            with pytest.raises(waybill.JobFailed, match=text) as failure:
                run.result(0)
            assert failure.value.status.attempts == 1


@pytest.mark.parametrize("is_async", [False, True])
def test_every_outcome(site, caplog, is_async):
    caplog.set_level("CRITICAL", "waybill")  # xdist cannot pass on a log with a surrogate.
    queue = site.queue(retry_delay=600)
    errors = [KeyError("k"), SystemExit(3), asyncio.CancelledError(), OSError("\udc80" * 9000)]
    errors += [StopIteration(), waybill.RetryAfter(7200, "busy")]
    errors += [waybill.Snooze(timedelta(hours=2)), waybill.Fail("no")]

    def blocking(job, index):
        if job.checkpoint:
            return [job.attempt, job.checkpoint]
        job.save({"$waybill": {}})
        raise errors[index]

    async def awaiting(job, index):
        return blocking(job, index)

    function = queue.job(awaiting if is_async else blocking)
    *counted, snoozed, failed = map(function.send, range(len(errors)))
    assert queue.drain() == len(errors)
    assert (failed.status().state, failed.status().error) == ("failed", "no")
    error = counted[0].status().error
    assert error.startswith("KeyError: 'k'\nTraceback") and "raise errors[index]" in error
    assert "_attempt.py" not in error and counted[-1].status().error == "busy"
    for run in (counted[-1], snoozed):
        assert site.job(run.id)["nextAt"] / 1000 > time.time() + 3600
    for run in (*counted, snoozed):
        site.act("retry", run.id)
    queue.drain()
    assert [run.result(0) for run in counted] == [[2, {"$waybill": {}}]] * len(counted)
    assert snoozed.result(0)[0] == 1


def test_an_outcome_that_the_server_rejects_fails_the_job(site):
    queue = site.queue()

    @queue.job
    def sleepy(job):
        raise waybill.Snooze(timedelta(days=9999))

    run = sleepy.send()
    queue.drain()
    assert "the outcome is rejected" in reaches(run, "failed").error


def test_options(site):
    queue, seen = site.queue(), []

    @queue.job
    def note(job, name: str) -> None:
        seen.append((name, job.tenant))

    now = datetime.now(UTC)
    unique, named = note.options(unique_key="k", priority=0), note.options(id="a/b ü")
    assert unique.send("low").id == unique.send("repeat").id
    assert named.send("named").id == "a/b ü"
    note.options(priority=9).options(tenant="acme").send("high")
    later = note.options(delay=1).options(delay=now + timedelta(days=300)).send("later")
    expired = note.options(expires=now - timedelta(seconds=1)).send("expired")
    queue.drain()
    assert seen == [("high", "acme"), ("named", None), ("low", None)]
    assert named.send("repeat").result(0) is None and not note.get("a/b ü").cancel()
    assert later.status().state == "scheduled"
    with pytest.raises(TimeoutError):
        later.result(0.01)
    with pytest.raises(TimeoutError):
        asyncio.run(later.aresult(0.01))
    reaches(expired, "expired")
    with pytest.raises(waybill.JobFailed, match="expired"):
        asyncio.run(expired.aresult(0))
    absent = note.get("absent")
    for call in (absent.status, absent.result, lambda: next(absent.follow())):
        with pytest.raises(waybill.JobNotFound):
            call()


def test_a_key_never_returns_the_job_of_another_function(site):
    echo = echo_on(queue := site.queue())
    other = queue.job(name="other")(lambda job: None)
    for key in ({"id": "a/b"}, {"unique_key": "k"}, {"id": "later", "delay": 600}):
        assert echo.options(**key).send(1).id == echo.options(**key).send(2).id
        with pytest.raises(waybill.Rejected, match="function echo.*prefix") as rejected:
            other.options(**key).send()
        assert rejected.value.code == "KEY_CONFLICT"
    queue.drain()
    with pytest.raises(waybill.Rejected, match="function echo"):
        asyncio.run(other.options(id="a/b").asend())


def test_a_wait_says_why_it_lasts(site, caplog, monkeypatch):
    queue = site.queue(retry_delay=600)
    broken = queue.job(name="broken")(lambda job: 1 / 0).send()
    queue.drain()
    unknown = echo_on(site.queue()).send(1)
    queue.drain()
    lonely = echo_on(site.queue("typo")).send(1)
    for run, text in ((broken, "ZeroDivision"), (unknown, "its function"), (lonely, "queue typo")):
        with pytest.raises(TimeoutError, match=text):
            run.result(0)
        with pytest.raises(TimeoutError, match=text):
            asyncio.run(run.aresult(0))
    monkeypatch.setattr("waybill._channel.POLL_S", 0.05)
    with ThreadPoolExecutor() as threads:
        threads.submit(lonely.result, LIMIT_S)
        until("the wait warns", lambda: "no worker is connected" in caplog.text)
        lonely.cancel()
    assert caplog.text.count("still waiting") == 1


def test_a_percentage_does_not_show_a_job_as_done(site, caplog):
    queue = site.queue()

    @queue.job
    def percent(job):
        job.progress(40)
        job.progress(80, "late")
        until("the report arrives", lambda: run.status().progress_text == "late")
        return run.status().progress

    run = percent.send()
    queue.drain()
    assert run.result(0) is None and caplog.text.count("percent reports a percentage") == 1


def test_an_ordered_queue(site):
    queue, seen = site.queue(ordered=True), {"a": [], "b": []}

    @queue.job
    async def step(job, key, number):
        await asyncio.sleep(0.02 * (number % 2))
        seen[key].append(number)

    runs = [step.options(order_key=key).send(key, number) for number in range(6) for key in seen]
    site.work(queue, 8)
    for run in runs:
        run.result()
    assert seen["a"] == seen["b"] == list(range(6))


def test_other_settings_are_logged_and_change_nothing(site, caplog):
    times = "retry_delay max_retry_delay job_timeout stall_timeout expire_after keep_failed"
    limits = "retries concurrency_limit tenant_concurrency_limit rate_limit tenant_rate_limit"
    echo_on(site.queue(**dict.fromkeys(f"{times} late_after {limits}".split(), 60))).send(1)
    assert not caplog.text
    echo_on(site.queue(retries=3)).send(1)
    assert "waybill queue update q --retries 3" in caplog.text


def test_following_shows_the_newest_progress(site):
    queue, seen = site.queue(), threading.Event()

    @queue.job
    def count(job):
        for number in range(10_001):
            job.progress(number / 20_000, f"at {number}")
        seen.wait(LIMIT_S)

    async def last_state():
        async for status in run.afollow():
            if status.progress == 0.5:
                seen.set()
        return status.state

    run = count.send()
    statuses = run.follow()
    assert next(statuses).state == "waiting"
    site.work(queue)
    assert next(it for it in statuses if it.progress == 0.5).progress_text == "at 10000"
    assert asyncio.run(last_state()) == list(statuses)[-1].state == "succeeded"


@pytest.mark.parametrize(
    "setting", [None, "job_timeout", pytest.param("stall_timeout", marks=pytest.mark.soak)]
)
def test_a_thread_and_a_task_are_told_to_stop(site, caplog, setting):
    # An attempt that times out before it begins is retried.
    queue = site.queue(retry_delay=1, **{setting: 2} if setting else {})
    begun, reasons = [], {}

    @queue.job
    def blocking(job):
        begun.append(job)
        until("the job is told", lambda: job.stopping)
        with pytest.raises(waybill.Stopped):
            job.save(1)
        reasons.setdefault("thread", job.stopping)

    @queue.job
    async def awaiting(job):
        begun.append(job)
        try:
            await asyncio.sleep(600)
        finally:
            reasons.setdefault("task", job.stopping)

    runs = blocking.send(), awaiting.send()
    site.work(queue, 2)
    if not setting:
        until("both begin", lambda: len(begun) == 2)
        assert runs[0].cancel() and asyncio.run(runs[1].acancel())
    until("both stop", lambda: len(reasons) == 2)
    assert list(reasons.values()) == ["timeout" if setting else "cancelled"] * 2
    if setting:
        until("the worker warns", lambda: "has stopped: timeout" in caplog.text)


@pytest.mark.parametrize("reason", ["cancelled", "timeout"])
def test_a_rejected_checkpoint_has_the_reason_before_the_session_does(site, monkeypatch, reason):
    monkeypatch.setattr("waybill._attempt.Attempt.stop", lambda *_: None)
    queue = site.queue(retries=0, **{"job_timeout": 2} if reason == "timeout" else {})
    reasons = []

    @queue.job
    def saving(job):
        if reason == "cancelled":
            saving.get(job.id).cancel()
        try:
            until("a checkpoint is rejected", lambda: job.save(1))
        finally:
            reasons.append(job.stopping)

    saving.send()
    site.work(queue)
    assert until("the job stops", lambda: reasons)[0] == reason


def test_an_old_worker_leaves_a_new_function_to_others_for_a_while(site):
    old, new = site.queue(), site.queue()
    echo_on(old)
    fresh = new.job(name="fresh")(lambda job: [job.attempt, job.checkpoint])
    left_by_0_4_0 = fresh.send()
    site.set_checkpoint({"$waybill": {"unknownSince": 1}, "value": 17})
    run = fresh.send()
    old.drain()
    job = site.job(run.id)
    assert job["snoozed"] and job["nextAt"] - job["unknownSince"] in range(9_000, 11_000)
    assert "checkpoint" not in job
    site.call("groups/q/retry", {"all": True})
    new.drain()
    assert (run.result(0), left_by_0_4_0.result(0)) == ([1, None], [1, 17])


def test_a_job_that_is_left_to_others_says_why(site):
    echo_on(queue := site.queue()).send(1)
    typo, untagged = site.send("typo", "{}"), site.call("messages", {"body": "{}"})["messageId"]
    queue.drain()
    assert site.job(typo).get("error") == "a worker of q has no function 'typo'"
    assert "the tag names the function" in site.job(untagged)["error"]


TRACED = """
import waybill
queue = waybill.Queue("q")
inner = queue.job(name="inner")(lambda job: None)
outer = queue.job(name="outer")(lambda job: inner.send().id)
queue.drain()

from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
trace.set_tracer_provider(TracerProvider())
parent = queue.job(name="parent")(lambda job: str(trace.get_current_span().parent.span_id))
with trace.get_tracer("test").start_as_current_span("request") as span:
    run = parent.send()
queue.drain()
assert run.result(0) == str(span.context.span_id)
"""


def test_a_trace_reaches_the_job_and_its_jobs(site):
    echo = echo_on(site.queue())
    echo.send(0).cancel()
    trace = {"traceparent": f"00-{'a' * 32}-{'b' * 16}-01", "tracestate": "a=1"}
    outer = echo.get(site.send("outer", {}, properties=trace))
    site.python("-c", TRACED)
    assert site.job(outer.result(0))["message"]["properties"] == trace | {"waybill-depth": "1"}
