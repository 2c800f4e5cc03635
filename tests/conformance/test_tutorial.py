"""Runs README's first job and docs/tutorial.md as they stand, in namespaces of their own.

A `text` block is the end of the output of the `sh` block before it. Takes two minutes.
"""

import functools
import os
import re

import pytest
from harness import ROOT, command, needs
from harness.fixtures import scratch

pytestmark = pytest.mark.soak

# Each page runs up to this heading.
PAGES = {"README.md": "Where to start", "docs/tutorial.md": "On Kubernetes"}
MARK = "--- end of block"
LIMIT_S = 400


def steps(page):
    """Returns the commands of each block, and the end of their output."""
    local, _ = (ROOT / page).read_text().split(f"\n## {PAGES[page]}\n")
    found = re.findall(r"```sh\n(.*?)```\n(?:\n```text\n(.*?)```\n)?", local, re.DOTALL)
    assert found, f"{page} has no commands"
    return found


def blocks():
    for page in PAGES:
        for number, (_, wanted) in enumerate(steps(page)):
            group = pytest.mark.xdist_group(page)
            yield pytest.param(page, number, wanted, id=f"{page}-{number + 1}", marks=group)


@pytest.fixture(scope="module")
def run(request):
    """Runs a page when the first of its blocks asks for it."""

    @functools.cache
    def run_page(page):
        script = "set -e\n" + "".join(f"{it}echo '{MARK}'\n" for it, _ in steps(page))
        words = [*needs.isolation(), "bash", "-c", script]
        path = f"{command.WAYBILL.parent}:{os.environ['PATH']}"
        (folder / page).mkdir(parents=True)
        return command.attempt(*words, cwd=folder / page, env={"PATH": path}, timeout=LIMIT_S)

    with scratch(request) as folder:
        yield run_page


@pytest.mark.parametrize(("page", "number", "wanted"), list(blocks()))
def test_block(run, page, number, wanted):
    done = run(page)
    outputs = done.stdout.split(f"{MARK}\n")[:-1]
    assert number < len(outputs), f"block {len(outputs) + 1} has failed: {done.stderr[-2000:]}"
    assert outputs[number].endswith(wanted)
