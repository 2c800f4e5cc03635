"""Jobs on real brokers whose syncs are slow or hang, with the sidecar's default timeouts."""

import asyncio
import time

import pytest
import waybill
from harness import command
from harness.waiting import until
from support import Cluster, echo_on

pytestmark = pytest.mark.soak

# A sync lasts until it has taken as many milliseconds as the file holds.
SHIM = r"""
#include <stdio.h>
#include <sys/syscall.h>
#include <unistd.h>

static int slowly(long call, int descriptor) {
    char path[4096];
    snprintf(path, sizeof path, "%s/sync-ms-%d", FOLDER, getpid());
    for (int waited_ms = 0;; waited_ms += 50) {
        int ms = 0;
        FILE *file = fopen(path, "r");
        if (file) fscanf(file, "%d", &ms), fclose(file);
        if (waited_ms >= ms) return syscall(call, descriptor);
        usleep(50000);
    }
}
int fsync(int descriptor) { return slowly(SYS_fsync, descriptor); }
int fdatasync(int descriptor) { return slowly(SYS_fdatasync, descriptor); }
"""


@pytest.fixture(params=[1, 3], ids=["one-broker", "three-brokers"])
def cluster(request, stack, tmp_path, monkeypatch):
    source, library = tmp_path / "shim.c", tmp_path / "shim.so"
    source.write_text(SHIM)
    command.run("cc", "-shared", "-fPIC", f'-DFOLDER="{tmp_path}"', "-o", library, source)
    monkeypatch.setenv("LD_PRELOAD", str(library))
    monkeypatch.setattr("harness.servers.PATIENT", {})
    return Cluster(stack, tmp_path, request.param)


def set_sync_ms(cluster, ms, brokers=None):
    for broker in cluster.brokers[:brokers]:
        (cluster.folder / f"sync-ms-{broker.process.pid}").write_text(str(ms))


def strict_queue(cluster, **settings):
    """Any lost attempt fails its job, and the client has its default timeout."""
    return waybill.Queue("q", client=waybill.Client(cluster.endpoint), retries=0, **settings)


def test_jobs_finish_while_each_sync_outlasts_the_request_timeout(cluster):
    queue, begun = strict_queue(cluster, stall_timeout=3), []

    @queue.job
    def count(job, name):
        begun.append(name)
        for step in range(3):
            time.sleep(1)
            job.save(step)
        return name

    runs = [count.send("first")]
    set_sync_ms(cluster, 2500)
    cluster.work(queue, 4)
    runs += [count.send("plain"), count.options(id="named").send("named"), count.send("last")]
    names = ["first", "plain", "named", "last"]
    assert [run.result(120) for run in runs] == names
    assert sorted(begun) == sorted(names)
    assert any("writes are slow" in broker.log.read_text() for broker in cluster.brokers)


@pytest.mark.parametrize("limit", ["stall_timeout", "job_timeout"])
def test_a_hanging_disk_fails_no_job_before_its_start(cluster, limit):
    queue = strict_queue(cluster, **{limit: 5})
    run = echo_on(queue).send("done")
    set_sync_ms(cluster, 600_000)
    cluster.work(queue)
    time.sleep(40)
    set_sync_ms(cluster, 0)
    assert run.result(90) == "done"


def test_a_job_has_its_whole_timeout_and_is_told_of_its_end(cluster):
    queue, ends = strict_queue(cluster, job_timeout=6), []

    @queue.job
    def hang(job):
        began = time.monotonic()
        reason = until("the job is told", lambda: job.stopping)
        ends.append((reason, time.monotonic() - began))

    queue.job(name="later")(lambda job: None).options(delay=3600).send()
    set_sync_ms(cluster, 3000)
    hang.send()
    cluster.work(queue)
    ((reason, seconds),) = until("the job stops", lambda: ends)
    assert reason == "timeout"
    assert seconds > 5


@pytest.mark.parametrize("cluster", [3], indirect=True)
def test_one_slow_broker_delays_no_report_to_the_others(cluster):
    queue, begun, slowed = strict_queue(cluster), [], []

    @queue.job
    async def save(job):
        begun.append(job)
        while not slowed:
            await asyncio.sleep(0.05)
        began = time.monotonic()
        for step in range(3):
            await job.asave(step)
        return time.monotonic() - began

    runs = [save.send() for _ in range(30)]
    cluster.work(queue, len(runs))
    until("all begin", lambda: len(begun) == len(runs))
    set_sync_ms(cluster, 3000, brokers=1)
    slowed.append(True)
    assert sum(run.result(120) < 2 for run in runs) == 20


@pytest.mark.parametrize("cluster", [1], indirect=True)
def test_an_outcome_does_not_time_out_behind_an_earlier_one(cluster):
    queue = strict_queue(cluster, job_timeout=5)
    nap = queue.job(name="nap")(lambda job, seconds: time.sleep(seconds))
    runs = [nap.send(3), nap.send(3.3)]
    set_sync_ms(cluster, 4000)
    # The first slow write counts as an outage, in which a job's timeout runs on.
    nap.options(delay=3600).send(0)
    cluster.work(queue, 2)
    for run in runs:
        run.result(120)
    # A late success undoes a timeout, so only the log would show one.
    assert "limit_ms=5000" not in cluster.sidecar.log.read_text()


@pytest.mark.parametrize("cluster", [1], indirect=True)
def test_a_busy_sidecar_stops_cleanly(cluster):
    queue, saves = strict_queue(cluster), []

    @queue.job
    async def save(job):
        while True:
            await job.asave(len(saves))
            saves.append(job)

    for _ in range(4):
        save.send()
    cluster.work(queue, 4)
    until("all begin", lambda: len({job.id for job in saves}) == 4)
    set_sync_ms(cluster, 6000)
    time.sleep(20)
    cluster.sidecar.stop()
    set_sync_ms(cluster, 0)
    assert "calls_finished=true" in cluster.sidecar.log.read_text()
