"""A mixed load takes today's programs no longer than it takes each release's."""

from concurrent.futures import ThreadPoolExecutor

import environment
import pytest
from harness import needs
from harness.command import WAYBILL
from harness.fixtures import scratch, selected
from timings import LOADS, TODAY, measure, slowdowns
from transcripts import releases_of

# The first check may have to build the releases.
pytestmark = [pytest.mark.soak, pytest.mark.timeout(7200), pytest.mark.xdist_group("releases")]


@pytest.fixture(scope="module")
def measurements(request):
    """Starts all selected loads at once. Has a future for each load and side."""
    needs.programs("curl")
    needs.client("python")
    loads = selected(request, "load")
    with environment.locked("last-release"):
        for load in loads:
            for release in releases_of(load):
                release.build_if_missing()
    futures = {}
    with scratch(request) as folder, ThreadPoolExecutor(max_workers=64) as pool:
        for load in loads:
            sides = {release.version: release.programs for release in releases_of(load)}
            futures[load] = {
                side: pool.submit(measure, load, programs, folder / load.stem / side)
                for side, programs in (sides | {TODAY: WAYBILL.parent}).items()
            }
        yield futures


@pytest.mark.parametrize("load", LOADS, ids=lambda load: load.stem)
def test_a_load_is_as_quick_as_with_every_release(load, measurements):
    timings = {side: future.result() for side, future in measurements[load].items()}
    print(", ".join(f"{side}: {timing}" for side, timing in timings.items()))
    problems = slowdowns(timings.pop(TODAY), timings)
    assert not problems, "\n".join(problems)
