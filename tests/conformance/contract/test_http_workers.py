"""The workers of examples/http, as they are."""

import shutil
import sys

import pytest
from harness import ROOT, command, needs

from contract.scene import GROUP, TOPIC, side_by_side

pytestmark = pytest.mark.xdist_group("http-workers")

EXAMPLES = ROOT / "examples" / "http"
# A job outlasts its lease, a stream and the outage.
JOB_S = 45
BLOCKING = "blocking.mjs"


def worker_command(name, folder):
    source = EXAMPLES / name
    if source.suffix == ".py":
        return [sys.executable, source]
    if source.suffix == ".sh":
        needs.programs("curl", "jq")
        return [source]
    if source.suffix == ".go":
        needs.programs("go")
        command.run("go", "build", "-o", folder, source, EXAMPLES / "call.go", timeout=500)
        return [folder / source.stem]
    needs.programs("node")
    if name == BLOCKING:
        # The session worker, with a job that blocks the event loop.
        text, start = (EXAMPLES / "jobs.mjs").read_text(), "function greet(job, signal) {"
        assert start in text
        wait = f"Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, {JOB_S * 1000})"
        block = f"{start} if (job.body === 'long') {{ {wait}; return 'hello long'; }}"
        (folder / "jobs.mjs").write_text(text.replace(start, block))
        source = shutil.copy(EXAMPLES / "session_worker.mjs", folder)
    return ["node", source]


def live(name, scene):
    words, sidecar = worker_command(name, scene.folder), scene.sidecars[0]
    scene.create_group("--invisible-duration 30s")
    worker = scene.start("worker", *words, ROCKETMQ_ENDPOINTS=sidecar.address)

    def begin(job, seconds):
        scene.send(job, properties={"seconds": str(seconds)})
        scene.reaches(job, "running")
        scene.let_pass(2)  # The examples do not say when they have read the response.

    def has_ended_alone():
        rival = {"worker": "rival", "waitMs": 2000}
        assert not scene.call(f"topics/{TOPIC}/groups/{GROUP}/receive", rival)["messages"]
        return scene.status("long")["state"] != "running"

    if name != "worker.sh":
        begin("cancelled", 3600)
        scene.cancel("cancelled")
    scene.send("first")
    assert scene.reaches("first")["result"] == "hello first"
    with scene.outage():
        pass

    begin("long", JOB_S)
    with scene.outage():
        worker.terminate()
    # A late success would count, so it takes a rival to show a lost lease.
    scene.until("the job ends", has_ended_alone)
    assert scene.reaches("long")["result"] == "hello long"
    scene.until("the worker exits", lambda: worker.poll() is not None)
    assert worker.returncode == 0


@pytest.fixture(scope="module")
def lives(request):
    with side_by_side(request, live) as futures:
        yield futures


@pytest.mark.parametrize("name", [*sorted(it.name for it in EXAMPLES.glob("*worker.*")), BLOCKING])
def test_a_worker_outlives_restarts_keeps_its_lease_and_drains(lives, name):
    lives[name].result()
