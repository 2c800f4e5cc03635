"""The end of a run: the table of stages, what failed, and the closing line."""

import dataclasses

import stages
from runner.load import Sample
from stages import SPARE, WHOLE_MACHINE, Outcome, Stage

HEADINGS = ("passed", "failed", "skipped", "start", "end", "seconds", "CPU s")
HEADINGS_OF_CORES = ("cores", "used", "machine")


@dataclasses.dataclass(frozen=True)
class Result:
    """A stage with its outcome. An earlier pass that was not repeated has no samples."""

    stage: Stage
    outcome: Outcome
    start: Sample | None = None
    end: Sample | None = None


def named_cores(stage: Stage) -> str:
    """Returns the cores that a stage names, for the table."""
    if stage.alone:
        return "alone"
    return {SPARE: "spare", WHOLE_MACHINE: "all"}.get(stage.cores, f"{stage.cores:g}")


def line(name: str, *cells: object) -> str:
    """Returns a line of the table."""
    return f"{name:20}" + "".join(f"{cell!s:>8}" for cell in cells)


def row(result: Result, first: Sample) -> str:
    """Returns the line of one stage."""
    outcome = result.outcome
    counts = [outcome.passed, outcome.failed, outcome.skipped]
    if not result.start or not result.end:
        return line(outcome.name, *counts) + "   not repeated"
    moments = [round(moment.at - first.at) for moment in (result.start, result.end)]
    seconds = [round(outcome.seconds), round(outcome.cpu_seconds)]
    used = outcome.cpu_seconds / max(outcome.seconds, 0.01)
    machine = result.end.cores_since(result.start, "busy")
    cores = [named_cores(result.stage), f"{used:.2f}", f"{machine:.2f}"]
    return line(outcome.name, *counts, *moments, *seconds, *cores, f"{outcome.disk_left / 1e9:.1f}")


def table(results: list[Result], first: Sample, last: Sample) -> str:
    """Returns a line for each stage in the order of their starts, and the machine's totals."""
    ordered = sorted(results, key=lambda result: (result.start or first).at)
    lines = [line("stage", *HEADINGS, *HEADINGS_OF_CORES, "GB left")]
    lines += [row(result, first) for result in ordered]
    of_stages = sum(result.outcome.cpu_seconds for result in results if result.start)
    of_machine = last.busy + last.spare - first.busy - first.spare
    lines.append(line("all", *[""] * 5, round(last.at - first.at), round(of_stages)))
    lines.append(line("other processes", *[""] * 6, round(max(of_machine - of_stages, 0))))
    lines.append(line("idle", *[""] * 6, round(last.idle - first.idle)))
    return "\n".join(lines) + "\n"


def close(results: list[Result], first: Sample, last: Sample) -> int:
    """Prints the end of a run, and returns its exit code."""
    text = table(results, first, last)
    (stages.LOGS / "stages.txt").write_text(text)
    print(f"\n{text}")
    if kept := sum(not result.start for result in results):
        print(f"Stages not repeated, because they have passed with these inputs: {kept}.")
        print("Their checks are counted. `scripts/test --again` or a stage's name runs them.\n")
    outcomes = [result.outcome for result in results]
    passed = sum(outcome.passed for outcome in outcomes)
    failed = sum(outcome.failed for outcome in outcomes)
    skipped = sum(outcome.skipped for outcome in outcomes)
    closing = f"{passed} passed, {failed} failed" + (f", {skipped} skipped" if skipped else "")
    (stages.LOGS / "closing-line.txt").write_text(closing + "\n")
    stages.tell_failed([outcome for outcome in outcomes if outcome.failed])
    print(closing, flush=True)
    if skipped:
        skips = [outcome for outcome in outcomes if outcome.skipped]
        reasons = (f"{skip.skipped} in {skip.name} ({skip.skip_reason})" for skip in skips)
        print("skipped: " + "; ".join(reasons), flush=True)
    return 1 if failed else 0
