"""Each release's own suites pass against today's programs."""

import environment
import pytest
import side_by_side
from harness.fixtures import scratch, selected
from last_release import RELEASES
from own_suites import Run, suites_of

# The first check waits for the builds and for all suites.
pytestmark = [pytest.mark.soak, pytest.mark.timeout(7200), pytest.mark.xdist_group("releases")]
RUNS = [Run(release, name) for release in RELEASES.values() for name in suites_of(release)]
LINES_SHOWN = 300


@pytest.fixture(scope="module")
def endings(request):
    runs = selected(request, "run")
    with environment.locked("last-release"), scratch(request) as folder:
        for release in dict.fromkeys(run.release for run in runs):
            release.prepare()
            release.build_if_missing()
        return side_by_side.run_all(runs, folder)


@pytest.mark.parametrize("run", RUNS, ids=str)
def test_its_own_suite_passes_today(run, endings):
    print(f"{endings[run].seconds:.0f} s, in {run.log}")
    problems = run.problems(endings[run].exit_code)
    if problems:
        print(*run.log.read_text(errors="replace").splitlines()[-LINES_SHOWN:], sep="\n")
    assert not problems, "\n".join(problems)
