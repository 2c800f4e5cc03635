"""Runs random scenarios of the Java clients against Apache and Waybill. See README.md."""

import concurrent.futures
import contextlib
import gzip
import json
import pathlib
import time
from collections.abc import Callable, Iterator
from typing import Any

import bridge
import comparison
import edges
import listening
import pytest
import sides
import walk
from harness import needs
from harness.fixtures import scratch, selected
from scene import Scene, Stuck

pytestmark = [pytest.mark.soak, pytest.mark.xdist_group("differential"), pytest.mark.timeout(2400)]

Scenario = Callable[[Scene, bool], Iterator[None]]
Plan = dict[str, tuple[Scenario, float]]
Reports = dict[str, list[Any]]

PROFILES = {4.4: "java44", 4.9: "java4", 5.5: "java5"}
SHORT = [walk.walk, listening.concurrent, edges.edges]
LONG = [*SHORT, listening.orderly, listening.broadcast, listening.polling, listening.replying]
LONG += [listening.popping]
SINCE = {listening.polling: 4.9, listening.replying: 4.9, listening.popping: 5.5}
RECORDED = bridge.HERE / "apache.json.gz"
KEPT = bridge.HERE.parent / ".cache" / "differential"
# Every client has a dozen threads that wake on timers.
AT_ONCE = 12
SHOWN = 12


def play(scene: Scene, scenario: Scenario, long: bool) -> Iterator[bool]:
    """Yields True wherever the scenario waits for a restart."""
    try:
        scene.start()
        for _ in scenario(scene, long):
            yield True
    except Stuck as error:
        scene.note("stuck", str(error))
    # A short run saves the time: its clients end with their JVM.
    for client in scene.clients[::-1] if long else ():
        scene.stop(client)


def observe(server: Any, plan: Plan, jvms: dict[float, bridge.Jvm], long: bool) -> Reports:
    """Runs the scenarios side by side, and restarts the broker when all of them wait for it."""
    began = time.monotonic()
    with server as side, concurrent.futures.ThreadPoolExecutor(AT_ONCE) as pool:
        scenes = [Scene(name, plan[name][1], jvms[plan[name][1]], side) for name in plan]
        running = [play(scene, plan[scene.name][0], long) for scene in scenes]
        while True:
            print(
                f"{side.name}: {len(running)} scenarios run, at {time.monotonic() - began:.0f} s",
                flush=True,
            )
            waiting = list(pool.map(lambda one: next(one, False), running))
            if not (running := [one for one, waits in zip(running, waiting, strict=True) if waits]):
                return {scene.name: scene.report() for scene in scenes}
            side.restart()


def run(plan: Plan, long: bool, wanted: list[str], folder: pathlib.Path) -> dict[str, Reports]:
    """Returns the observations at each `wanted` server, and keeps them in KEPT."""
    KEPT.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as stack:
        pool = stack.enter_context(concurrent.futures.ThreadPoolExecutor(len(PROFILES)))
        versions = list({version for _, version in plan.values()})
        starting = [bridge.jvm(PROFILES[version], folder) for version in versions]
        jvms = dict(zip(versions, pool.map(stack.enter_context, starting), strict=True))
        servers = [getattr(sides, name)(folder) for name in wanted]
        reports = [pool.submit(observe, server, plan, jvms, long) for server in servers]
        concurrent.futures.wait(reports)
    found = {name: report.result() for name, report in zip(wanted, reports, strict=True)}
    for server, report in found.items():
        for name, observations in report.items():
            text = json.dumps(observations, ensure_ascii=False, indent=1)
            (KEPT / f"{name}.{server}.json").write_text(text, encoding="utf-8")
    return found


def known(plan: Plan, reuse: bool) -> Reports | None:
    """Returns earlier observations at Apache, if there are some for the whole plan."""
    reports = json.loads(gzip.decompress(RECORDED.read_bytes()))
    for file in KEPT.glob("*.apache.json") if reuse else ():
        reports[file.name.split(".")[0]] = json.loads(file.read_bytes())
    return reports if plan.keys() <= reports.keys() else None


def make_plan(seed: int, long: bool) -> Plan:
    """Returns each scenario with each client that can run it, by name."""
    plan: Plan = {}
    for scenario in LONG if long else SHORT:
        for version in (one for one in PROFILES if one >= SINCE.get(scenario, 0)):
            name = f"{scenario.__name__}-{version * 10:.0f}-{seed}{'L' * long}"
            plan[name] = scenario, version
    return plan


def pytest_generate_tests(metafunc):
    cases = [
        pytest.param((seed, long), name, id=f"{length}-{name}")
        for seed in metafunc.config.option.seeds or [1]
        for length, long in [("short", False), ("long", True)]
        for name in make_plan(seed, long)
    ]
    metafunc.parametrize(("observed", "name"), cases, indirect=["observed"], scope="module")


@pytest.fixture(scope="module")
def observed(request):
    """Runs the selected scenarios of one seed and length. Gives Apache's reports and Waybill's."""
    needs.programs(*needs.JAVA)
    (seed, long), source = request.param, request.config.option.apache
    names = selected(request, "name")
    plan = {name: entry for name, entry in make_plan(seed, long).items() if name in names}
    if source == "record" and plan != make_plan(1, False):
        pytest.fail("--apache=record is for the whole short run: choose it with -k short")
    apache = None if source in ("live", "record") else known(plan, source == "reuse")
    with scratch(request) as folder:
        found = run(plan, long, ["waybill"] if apache else ["apache", "waybill"], folder)
        if source == "record":
            RECORDED.write_bytes(gzip.compress(json.dumps(found["apache"]).encode(), mtime=0))
        yield apache or found["apache"], found["waybill"]


def test_scenario(observed, name):
    rows, found = comparison.table(), comparison.differences(*(side[name] for side in observed))
    new = [
        f"{it.place} {it.hint}\n  Apache:  {it.apache[:300]}\n  Waybill: {it.waybill[:300]}"
        for it in found
        if not any(row.accepts(it) for row in rows)
    ]
    if new:
        pytest.fail("\n".join([f"{len(new)} new differences", *new[:SHOWN]]), pytrace=False)
