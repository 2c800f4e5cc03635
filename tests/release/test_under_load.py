"""Follows docs/upgrading.md while the libraries of both versions send jobs, joins and schedules."""

import collections
import itertools
import json
import subprocess
import sys
import time
from datetime import datetime, timedelta
from pathlib import Path

import last_release
import pytest
from harness import ROOT, command
from harness.waiting import until
from rig import NEW, Site

# The check may have to build the last release.
pytestmark = [pytest.mark.soak, pytest.mark.timeout(3600)]

APPLICATION = Path(__file__).with_name("films.py")
LIBRARY = "clients/python/src"
SCENES_PER_FILM = 3


def start(site: Site, name: str, library: Path, action: str) -> subprocess.Popen[str]:
    variables = {
        "WAYBILL_ENDPOINT": site.endpoint,
        "PYTHONPATH": str(library),
        "FILMS_PROCESS": name,
    }
    with (site.folder / f"{name}.log").open("a") as log:
        options = {"cwd": site.folder, "env": variables, "stdout": log, "stderr": log}
        process = command.running(sys.executable, APPLICATION, action, **options)
        return site.stack.enter_context(process)


def events(site: Site, kind: str = "") -> list[dict[str, str]]:
    *lines, _unfinished = site.read("events").split("\n")
    return [event for event in map(json.loads, lines) if kind in ("", event["kind"])]


def await_more(site: Site, kind: str, count: int = 1) -> None:
    goal = len(events(site, kind)) + count
    for reached in range(goal - count + 1, goal + 1):
        until(f"a further {kind} runs", lambda n=reached: len(events(site, kind)) >= n, every_s=1)


def await_second(first: int, last: int) -> None:
    until("the clock is there", lambda: first <= time.time() % 60 < last)


def test_no_job_is_interrupted_and_no_planned_time_is_missed(site: Site) -> None:
    release = last_release.build("--workspace")
    old = release / "target" / "debug"
    old_library = release / LIBRARY
    broker = site.start_broker(old)
    sidecar = site.start_sidecar(old)
    site.ok(old, "queue create films")
    old_worker = start(site, "old-worker", old_library, "work")
    senders = [start(site, "old-sender", old_library, "send")]
    until("a long join waits", lambda: len(events(site, "long scene")) == SCENES_PER_FILM)
    await_more(site, "report")

    # A planned time passes while no broker runs.
    await_second(52, 58)
    broker.stop()
    await_second(1, 50)
    site.start_broker(NEW)
    await_more(site, "film", 3)
    sidecar.stop()
    site.start_sidecar(NEW)
    await_more(site, "film", 3)

    new_worker = start(site, "new-worker", ROOT / LIBRARY, "work")
    senders.append(start(site, "new-sender", ROOT / LIBRARY, "send"))
    until("both long joins wait", lambda: len(events(site, "long scene")) == 2 * SCENES_PER_FILM)
    mixed_from = len(events(site))
    await_more(site, "report", 2)
    assert {event["process"] for event in events(site)[mixed_from:]} == {"old-worker", "new-worker"}

    # The old worker finishes its long jobs, and leaves their parent to the new one.
    old_worker.terminate()
    await_more(site, "film", 3)
    (site.folder / "finish").touch()
    until("the old worker has drained", lambda: old_worker.poll() is not None)
    (site.folder / "stop").touch()
    until("the senders end", lambda: None not in [sender.poll() for sender in senders], 300)
    await_more(site, "report")

    assert [process.poll() for process in (old_worker, new_worker, *senders)] == [0, None, 0, 0]
    assert [event["process"] for event in events(site, "long film")] == ["new-worker"] * 2
    runs = collections.Counter((event["kind"], event["name"]) for event in events(site))
    assert [job for job, count in runs.items() if count > 1] == []
    times = sorted(datetime.fromisoformat(event["name"]) for event in events(site, "report"))
    assert {later - earlier for earlier, later in itertools.pairwise(times)} == {
        timedelta(minutes=1)
    }
    print(collections.Counter((event["kind"], event["process"]) for event in events(site)))
