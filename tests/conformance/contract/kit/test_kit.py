"""Runs each case with each library. The cases mostly wait, so several run at once."""

import contextlib
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness.fixtures import scratch, selected

from contract.kit import joins, next_jobs, reopening, values  # noqa: F401 (they add to CASES)
from contract.kit.cases import CASES
from contract.kit.libraries import LIBRARIES
from contract.kit.trial import CREATING, Probe, Trial
from contract.scene import Scene

pytestmark = pytest.mark.xdist_group("kit")

# More would starve the running workers of their heartbeats while others start.
TRIALS_MAX = 10
SLOWEST = ("keeps_its_job", "timed_out", "values")
CELLS = {
    f"{library.name}-{case}": (library, case)
    for case in (*SLOWEST, *CASES)
    for library in LIBRARIES
}


def build_probes(folder):
    """Returns the probe of each library, or else why this machine has none."""
    probes = {}
    for library in LIBRARIES:
        try:
            probes[library] = Probe(library.probe(folder / library.name), library.variables)
        except pytest.skip.Exception as skip:
            probes[library] = skip
    return probes


def play(scene, probes, name):
    library, case = CELLS[name]
    if not isinstance(probes[library], Probe):
        raise probes[library]
    with contextlib.ExitStack() as stack:
        trial = Trial(stack, scene, name, probes[library])
        if case != "values":
            return CASES[case](trial)
        senders = {other: probe for other, probe in probes.items() if isinstance(probe, Probe)}
        return values.exchange(trial, library, senders)


@pytest.fixture(scope="module")
def played(request):
    interrupted = threading.Event()
    with (
        scratch(request) as folder,
        ThreadPoolExecutor(TRIALS_MAX) as threads,
        contextlib.ExitStack() as stack,
    ):
        probes = build_probes(folder)
        scene = Scene(stack, folder / "scene", interrupted, **CREATING)
        stack.callback(interrupted.set)
        yield {
            name: threads.submit(play, scene, probes, name) for name in selected(request, "name")
        }


@pytest.mark.parametrize("name", CELLS)
def test_library(played, name):
    played[name].result()
