"""Workers that are taken for dead, and what that costs their jobs."""

import signal
from functools import partial

import pytest
from harness import servers

from contract.cases import Cases
from contract.kinds import KINDS, Polling, Program, Session
from contract.scene import GROUP, SEGMENT_BYTES, TOPIC, marked, side_by_side

pytestmark = pytest.mark.xdist_group("returns")


def returns(kind, harm, scene, is_long=True):
    """The worker has a free slot, so that its own receive competes for the job."""
    cases = Cases(scene, kind, is_long=False)
    cases.create_group(cases.lease, concurrency=2)
    link = cases.link()
    scene.hold("job")
    scene.send("job")
    worker = kind(scene, "first", link.address, 2)
    scene.begin("job")
    # Its call about a later job shows the sidecar that the first has arrived.
    scene.send("later")
    scene.reaches("later")
    leave, come_back = {
        "refused": (link.refuse, link.listen),
        "cut": (link.silence, link.heal),
        "frozen": [partial(worker.signal_all, it) for it in (signal.SIGSTOP, signal.SIGCONT)],
    }[harm]
    leave()
    scene.until("the job is released", lambda: scene.status("job")["state"] != "running", 180)
    scene.let_pass(3)
    come_back()
    assert scene.reaches("job", "running")["attempts"] == 1
    assert cases.runs_for(cases.outlast_s if is_long else 2, "job") == "runs once"
    assert not scene.events("told", "job")


class Patient(Program):
    def work(self, *words):
        return super().work("--offline-timeout", "42s", *words)


def stops_before_its_job_moves(scene):
    cases = Cases(scene, Patient, is_long=True)
    cases.cut_off()
    assert scene.events("told", "job")[0].at < scene.begin("job", 2).at


def dies_with_its_sidecar(scene):
    """The worker has one job from each of three brokers."""
    brokers, jobs = [], ["job-a", "job-b", "job-c"]
    for job in jobs:
        settings = {"clientGoneAfter": 10_000, "mappedFileSizeCommitLog": SEGMENT_BYTES}
        scene.broker = servers.broker(scene.folder / job, brokerName=job, **settings)
        scene.stack.callback(scene.broker.kill)
        brokers.append(scene.broker.address)
        scene.admin(f"topic create {TOPIC}")
        scene.admin(f"group create {GROUP}")
        scene.hold(job)
        scene.sidecars[0] = scene.add_sidecar()
        scene.send(job)
    for number, name in enumerate(("first", "next"), 1):
        sidecar = servers.sidecar(scene.folder / name, ";".join(brokers))
        scene.stack.callback(sidecar.kill)
        worker = Program(scene, name, sidecar.address, len(jobs))
        assert [scene.begin(job, number).attempt for job in jobs] == [1, 1, 1]
        scene.let_pass(5)  # The sidecar reports a change within a second.
        sidecar.kill()
        worker.signal_all(signal.SIGKILL)


CHECKS = {
    "quick-program": partial(returns, Program, "refused", is_long=False),
    "quick-session": partial(returns, Session, "refused", is_long=False),
    "offline-timeout": stops_before_its_job_moves,
    "three-brokers": dies_with_its_sidecar,
} | {
    f"{harm}-{kind.__name__.lower()}": partial(returns, kind, harm)
    for harm in ("refused", "cut", "frozen")
    for kind in KINDS
    if kind is not Polling
}


@pytest.fixture(scope="module")
def outcomes(request):
    with side_by_side(request, lambda name, scene: CHECKS[name](scene)) as futures:
        yield futures


@pytest.mark.parametrize("name", [marked(it, not it.startswith("quick")) for it in CHECKS])
def test_a_missing_worker(outcomes, name):
    outcomes[name].result()
