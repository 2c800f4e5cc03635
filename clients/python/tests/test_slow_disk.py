"""Jobs on real brokers whose syncs are slow or hang, with the sidecar's default timeouts."""

import time

import pytest
import waybill
from harness import command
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


def set_sync_ms(cluster, ms):
    for broker in cluster.brokers:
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
