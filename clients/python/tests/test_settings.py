"""The settings of a queue, a function and a job."""

import asyncio
import time
from datetime import timedelta

import pytest
import waybill


def test_a_job_goes_before_its_function_and_that_before_its_queue(site):
    queue, seen = site.queue(retries=1), []

    def fail(job):
        seen.append((job.id, job.is_last_attempt))
        raise OSError

    plain, stubborn = queue.job(name="plain")(fail), queue.job(name="stubborn", retries=2)(fail)
    plain.options(id="queue").send()
    stubborn.options(id="function").send()
    stubborn.options(id="job", retries=0).send()
    queue.drain(skip_delays=True)
    for id, retries in {"queue": 1, "function": 2, "job": 0}.items():
        assert [is_last for name, is_last in seen if name == id] == [False] * retries + [True]
    with pytest.raises(waybill.Rejected, match="exceeds that of the job queue"):
        plain.options(job_timeout=timedelta(days=1)).send()


def test_a_session_hears_of_a_jobs_own_timeout(site):
    queue, reasons = site.queue(), []

    @queue.job(retries=0, job_timeout=1)
    def slow(job):
        while not job.stopping:
            time.sleep(0.05)
        reasons.append(job.stopping)
        raise waybill.Stopped

    run = slow.send()
    queue.work(max_jobs=1)
    with pytest.raises(waybill.JobFailed, match="timeout"):
        run.result(60)
    assert reasons == ["timeout"]


def test_only_an_update_changes_settings_that_code_has_stated(site):
    def attempts():
        queue = site.queue()
        run = queue.job(name="fail")(lambda job: 1 / 0).send()
        queue.drain(skip_delays=True)
        return run.status().attempts

    assert attempts() == 6
    site.queue(retries=0).counts()
    site.queue(retries=1).counts()
    assert attempts() == 1
    site.queue(retries=1).update()
    assert attempts() == 2
    asyncio.run(site.queue(retries=1).aupdate(retries=None, retry_delay=timedelta(days=300)))
    assert attempts() == 6
    with pytest.raises(TypeError, match="retrys"):
        site.queue().update(retrys=1)


def test_the_status_has_the_cause_of_a_fail(site):
    queue = site.queue()

    @queue.job
    def fail(job):
        raise waybill.Fail("no such user") from KeyError("ada")

    run = fail.send()
    queue.drain()
    assert run.status().error.startswith("no such user\nCaused by KeyError: 'ada'\n")


def test_a_queue_is_paused_resumed_and_deleted(site):
    queue = site.queue()
    run = queue.job(name="noop")(lambda job: None).send()
    queue.pause()
    assert (queue.drain(), run.status().state) == (0, "waiting")
    queue.resume()
    assert queue.drain() == 1
    queue.delete()
    queue.delete()
    with pytest.raises(waybill.Rejected, match="does not exist"):
        queue.pause()
