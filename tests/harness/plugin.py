"""Selection, time limits and clean-up, for every suite."""

import contextlib
import signal

import pytest

from harness.command import WAYBILL
from harness.fixtures import scratch

# A first run also installs clients.
CHECK_LIMIT_S, SOAK_LIMIT_S = 600, 1500


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config):
    # Fixtures must end their servers also when a stage is stopped.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # Pytest removes PYTEST_CURRENT_TEST after each check, and has no option against that. A
    # fixture's thread that copies the environment at that moment would get a KeyError.
    pytest.MonkeyPatch().setattr("_pytest.runner._update_current_test_var", lambda *_: None)
    # So `-n` alone respects `xdist_group`. As an option in pytest.ini, it would need the plugin.
    if config.getoption("dist", None) == "load":
        config.option.dist = "loadgroup"
    if hasattr(config, "workerinput"):
        config.option.loadgroup = True


def pytest_report_header(config):
    lines = [f"programs: {WAYBILL.parent}"]
    if not all(map(config.pluginmanager.hasplugin, ("timeout", "xdist"))):
        lines.append("for time limits and -n, run `scripts/setup test` and .cache/tools/bin/pytest")
    return lines


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    """Comes after -k and -m, so a soak check can be chosen by name, but starts by no accident."""
    quick, soak = [], []
    for item in items:
        is_soak = item.get_closest_marker("soak")
        (soak if is_soak else quick).append(item)
        if config.getoption("timeout", None) is None and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(SOAK_LIMIT_S if is_soak else CHECK_LIMIT_S))
    if quick and not config.option.markexpr:
        config.hook.pytest_deselected(items=soak)
        items[:] = quick


@pytest.hookimpl(tryfirst=True)
def pytest_sessionstart(session):
    if not WAYBILL.exists() and not session.config.option.collectonly:
        raise pytest.UsageError(f"{WAYBILL} is missing: run `make build`, or set WAYBILL_BIN_DIR")


@pytest.fixture
def folder(request):
    """A temporary folder. Its logs are kept if the check fails."""
    with scratch(request) as path:
        yield path


@pytest.fixture
def stack(folder):
    """An ExitStack that ends with the check, before its folder."""
    with contextlib.ExitStack() as ending:
        yield ending
