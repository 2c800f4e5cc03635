"""Runs the releases' suites, as many at a time as the machine has cores for."""

import os
import time
from concurrent.futures import FIRST_COMPLETED, Future, ThreadPoolExecutor, wait
from dataclasses import dataclass
from pathlib import Path

from own_suites import SETUP_LIMIT_S, SUITE_LIMIT_S, Run, shell


@dataclass(frozen=True)
class Ending:
    """How a run has ended."""

    exit_code: int
    seconds: float


def next_run(waiting: list[Run], running: list[Run], cores: float) -> Run | None:
    """Returns the first waiting run that fits beside the running ones. Each fits by itself."""
    free = cores - sum(run.suite.cores for run in running)
    for run in waiting:
        if not running or run.suite.cores <= free:
            return run
    return None


def set_up(runs: list[Run]) -> None:
    """Installs and compiles first, since that would take the cores from checks that are timed."""
    for release in dict.fromkeys(run.release for run in runs):
        own_runs = [run for run in runs if run.release == release]
        log = Run(release, "setup").log
        log.parent.mkdir(parents=True, exist_ok=True)
        log.write_text("")
        for command in dict.fromkeys(step for run in own_runs for step in run.suite.setup):
            exit_code = shell(release, command, log, SETUP_LIMIT_S)
            assert exit_code == 0, f"{command} ended with {exit_code}:\n{log.read_text()[-3000:]}"


def run_to_end(run: Run, folder: Path) -> Ending:
    """Runs one suite, with its programs in a new folder."""
    folder.mkdir()
    variables = run.place_programs(folder)
    run.log.write_text("")
    began = time.monotonic()
    exit_code = shell(run.release, run.suite.command, run.log, SUITE_LIMIT_S, **variables)
    return Ending(exit_code, time.monotonic() - began)


def run_all(runs: list[Run], folder: Path) -> dict[Run, Ending]:
    """Returns once all have ended."""
    set_up(runs)
    cores = len(os.sched_getaffinity(0))
    waiting = list(runs)
    running: dict[Future[Ending], Run] = {}
    endings = {}
    with ThreadPoolExecutor(len(runs)) as pool:
        while waiting or running:
            while run := next_run(waiting, list(running.values()), cores):
                waiting.remove(run)
                running[pool.submit(run_to_end, run, folder / str(run))] = run
            for future in wait(running, return_when=FIRST_COMPLETED).done:
                endings[running.pop(future)] = future.result()
    return endings
