"""The stages that are programs of their own, with their own servers and options."""

import dataclasses
import json
import subprocess
import tempfile
from pathlib import Path

from measures.limit import Stage
from rig import paths, rows
from rig.effort import Effort
from rig.load import LoadError


def run(program: str, *options: object) -> int:
    """Returns the exit code of a program in bench/. An interrupted run lets it stop its servers."""
    with subprocess.Popen([paths.HERE / program, *map(str, options)]) as process:
        try:
            return process.wait()
        finally:
            process.terminate()


def rows_of(stage: str, program: str, *options: object) -> Stage:
    """Returns the rows of a program, which writes them even if they miss their bars."""
    with tempfile.TemporaryDirectory(prefix="waybill-bench-") as folder:
        file = Path(folder, "rows.json")
        code = run(program, *options, f"--rows={file}")
        if not file.exists():
            raise LoadError(f"bench/{program} ended with {code}")
        measured = map(rows.parse, json.loads(file.read_text()))
    return [dataclasses.replace(row, name=f"{stage}: {row.name}") for row in measured], {}


def libraries(effort: Effort) -> Stage:
    options = f"--rounds={effort.rounds}", f"--scale={effort.queued}"
    return rows_of("libraries", "libraries", *options)


def sessions(effort: Effort) -> Stage:
    options = f"--sessions={effort.consumers // 2}", f"--seconds={effort.idle_s}"
    return rows_of("sessions", "sessions", *options)


def pods(effort: Effort) -> Stage:
    options = f"--pods={effort.consumers // 100}", f"--seconds={min(effort.idle_s, 20)}"
    return rows_of("pods", "pods", *options)


def schedules(effort: Effort) -> Stage:
    counts = f"--idle={round(100_000 * effort.queued)}", f"--burst={round(10_000 * effort.queued)}"
    return rows_of("schedules", "schedules", *counts, f"--seconds={effort.idle_s}")


def ids(effort: Effort) -> Stage:
    counts = round(10_000_000 * effort.queued), round(100_000 * effort.queued)
    options = f"--ids={counts[0]}", f"--sends={counts[1]}", f"--rounds={effort.rounds}"
    return rows_of("ids", "ids", *options)


def on_call(effort: Effort) -> Stage:
    options = f"--jobs={round(1_000_000 * effort.queued)}", f"--rounds={effort.rounds}"
    return rows_of("on-call", "on-call", *options)


def river(effort: Effort) -> Stage:
    options = f"--rounds={effort.rounds}", f"--jobs={round(50_000 * effort.queued)}"
    return rows_of("river", "postgresql", "jobs", *options)


def postgresql(effort: Effort) -> Stage:
    return rows_of("postgresql", "postgresql", "speed", f"--seconds={effort.e2e_s}")


def table(effort: Effort) -> Stage:
    return rows_of("table", "postgresql", "size", f"--minutes={effort.table_minutes}")


def objects(effort: Effort) -> Stage:
    parts = "puts", "sends", "tail", "failover"
    return rows_of("objects", "objects", f"--seconds={effort.send_s}", "--only", *parts)


def long_log(effort: Effort) -> Stage:
    backlog_mb = max(100, effort.keyed // 1_000)
    options = [f"--messages={effort.keyed}", f"--chunks={effort.markers}"]
    options += [f"--backlog-mb={backlog_mb}", f"--cache-mb={backlog_mb // 10}"]
    return rows_of("long-log", "objects", *options, "--only", "history", "markers", "backlog")


def drill(effort: Effort) -> Stage:
    """Has no rows: it writes its table into docs/comparison.md."""
    if run("drill", *([f"--commit={effort.commit}"] if effort.commit else [])):
        raise LoadError("bench/drill could not measure every cell")
    return [], {}
