"""Counting, listing, retrying and redriving jobs, and the helps for tests."""

import asyncio
import functools
from datetime import UTC, datetime, timedelta

import pytest
import waybill
from support import Cluster, echo_on, reaches


def test_code_counts_lists_and_redrives_jobs(site, monkeypatch):
    monkeypatch.setattr("waybill._manage.PAGE_JOBS", 2)
    queue, broken = site.queue(retries=0), [True]
    assert set(queue.counts().values()) == {0}

    def divide(job, number):
        if broken:
            raise waybill.Fail(f"no {'odd & bad' if number % 2 else 'even'} number")
        return number

    first, second = queue.job(name="first")(divide), queue.job(name="second")(divide)
    runs = [first.options(tenant="acme").send(number) for number in range(5)] + [second.send(5)]
    queue.drain()
    broken.clear()
    assert queue.counts()["failed"] == asyncio.run(queue.acounts())["failed"] == 6
    assert {job.id for job in queue.jobs("failed")} == {run.id for run in runs}
    for listed in queue.jobs("failed", tenant="acme"):
        status = first.get(listed.id).status()
        assert (listed.sent_at, listed.started_at) == (status.sent_at, status.started_at)
    odd = queue.jobs("failed", tenant="acme", error="odd & bad", arguments=True)
    assert sorted(job.arguments["number"] for job in odd) == [1, 3]

    async def functions():
        return [job.function async for job in queue.ajobs(state="failed", function=second)]

    assert asyncio.run(functions()) == ["second"]
    assert runs[0].redrive() and not asyncio.run(runs[0].aredrive())
    assert queue.redrive(function="second") == 1 and asyncio.run(queue.aredrive()) == 4
    queue.drain()
    assert [run.result(0) for run in runs] == list(range(6))
    with pytest.raises(waybill.Rejected, match="state must be"):
        next(queue.jobs("broken"))


def test_code_holds_one_tenant_and_selects_jobs_by_cause_and_time(site):
    queue = site.queue()

    @queue.job
    def charge(job, error):
        raise waybill.Fail(error)

    held = charge.options(tenant="acme").send("no card 1")
    charge.send("no bank")
    with pytest.raises(TypeError, match="tenant must be"):
        queue.pause(tenant=None)
    queue.pause(tenant="acme")
    assert queue.drain() == 1
    asyncio.run(queue.aresume(tenant="acme"))
    assert queue.drain() == 1

    hour_ago = datetime.now(UTC) - timedelta(hours=1)
    assert [job.id for job in queue.jobs("failed", cause="no card #", since=hour_ago)] == [held.id]
    assert not list(queue.jobs("failed", until=hour_ago))
    assert queue.redrive(since=hour_ago + timedelta(hours=2)) == 0
    assert asyncio.run(queue.aredrive(cause="no card #", since=hour_ago)) == 1


def test_a_status_has_its_function_arguments_and_times(site):
    echo = echo_on(queue := site.queue())
    since = datetime.now(UTC) - timedelta(seconds=1)
    run = echo.send([1])
    assert (run.status().started_at, run.status().ended_at) == (None, None)
    queue.drain()
    status = asyncio.run(run.astatus(arguments=True))
    assert (status.function, status.arguments) == ("echo", {"value": [1]})
    assert since < status.sent_at <= status.started_at <= status.ended_at
    assert (run.status().function, run.status().ended_at) == ("echo", status.ended_at)
    assert len({status, run.status()}) == 1


def test_a_retry_ends_a_delay_or_a_backoff_and_a_job_knows_its_last_attempt(site):
    queue, seen = site.queue(retries=1, retry_delay=600), []
    run = queue.job(name="flaky")(lambda job: seen.append(job.is_last_attempt) or 1 / 0)
    run = run.options(delay=600).send()
    assert run.retry()
    queue.work(max_jobs=1)
    assert asyncio.run(run.aretry())
    queue.work(max_jobs=1)
    assert seen == [False, True] and not run.retry()


def test_a_test_sees_errors_and_skips_delays(site, monkeypatch):
    queue, attempts = site.queue(retries=2, retry_delay=600), []

    @queue.job
    def flaky(job):
        attempts.append(job.attempt)
        if job.attempt < 3:
            raise KeyError(job.attempt)
        if not job.checkpoint:
            job.save("snoozed")
            raise waybill.Snooze(3600)

    run = flaky.options(delay=3600).send()
    site.send("unknown", {})
    with pytest.raises(KeyError, match="1"):
        queue.drain(raise_errors=True, skip_delays=True)
    asyncio.run(queue.adrain(skip_delays=True))
    assert attempts == [1, 2, 3, 3] and run.status().state == "succeeded"

    @queue.job
    def endless(job):
        raise waybill.Snooze(3600)

    endless.send()
    monkeypatch.setattr("waybill._drainer.SKIP_ROUNDS_MAX", 2)
    with pytest.raises(waybill.Error, match="without end"):
        queue.drain(skip_delays=True)


def test_no_answer_leaves_out_a_broker_in_silence(stack, tmp_path):
    site = Cluster(stack, tmp_path, brokers=2)
    queue = site.queue()
    queue.counts()
    site.brokers[1].kill()
    queue._channel(True).timeout = 0.5
    for call in (queue.counts, queue.redrive, lambda: list(queue.jobs("failed"))):
        with pytest.raises(waybill.Unavailable, match="without broker"):
            call()


def test_only_the_first_cancel_counts_even_if_its_response_is_lost(stack, tmp_path):
    link = Cluster(stack, tmp_path).link()
    echo = echo_on(link.queue())
    plain, doubtful = echo.send(1), echo.send(2)
    assert plain.cancel() and not plain.cancel() and not asyncio.run(plain.acancel())
    link.losses.append(doubtful.id.encode())
    assert doubtful.cancel() and not link.losses


def test_a_redrive_takes_expired_jobs_on_request(site):
    queue = site.queue(expire_after=1)
    run = echo_on(queue).send(1)
    reaches(run, "expired")
    assert queue.redrive() == 0
    assert queue.redrive(tenant="other", expired=True) == 0
    assert queue.redrive(expired=True) == 1


@pytest.mark.parametrize("value", [None, "", " ", []])
@pytest.mark.parametrize("name", ["function", "tenant", "error", "cause", "since", "until"])
def test_a_condition_without_a_value_selects_no_job(name, value):
    queue = waybill.Queue("q")
    for call in (queue.redrive, functools.partial(queue.jobs, "failed")):
        with pytest.raises((TypeError, ValueError), match=f"^{name} .*leave it out"):
            call(**{name: value})
