"""The loop of a run: starts what the schedule allows, shows output, and collects the outcomes."""

import dataclasses
import os
import time
from collections.abc import Callable, Sequence

import stages
from runner import load, schedule, summary
from runner.process import POLL_S, Process
from stages import SPARE, Outcome, Stage

# What a whole run from nothing writes, in bytes, and a little more.
DISK_NEEDED = 18 * 10**9


@dataclasses.dataclass(frozen=True)
class Hooks:
    """How the records of passes and the budget of a soak run take part in a run."""

    # Returns an earlier pass that stands in for a stage. Asked once, when its needs have ended.
    earlier: Callable[[Stage], Outcome | None] = lambda stage: None
    # Asked just before a stage starts. A refused stage is left out.
    allows: Callable[[Stage], bool] = lambda stage: True
    # Gets each new outcome, before another stage starts.
    ended: Callable[[Stage, Outcome], None] = lambda stage, outcome: None


class Run:
    """The state of one run."""

    def __init__(self, chosen: Sequence[Stage], hooks: Hooks, cores: int) -> None:
        self.hooks = hooks
        self.cores = cores
        self.waiting = list(chosen)
        self.running: dict[Process, load.Sample] = {}
        self.results: list[summary.Result] = []
        self.asked: set[str] = set()
        self.timeline = load.Timeline(stages.LOGS / "load.tsv")
        # The stage whose output stands last on the screen.
        self.on_screen: Process | None = None

    def say(self, text: str) -> None:
        """Prints a line of the runner's own, with the seconds since the run began."""
        print(f"== [{time.monotonic() - self.timeline.first.at:4.0f} s] {text}", flush=True)

    def show(self, process: Process) -> None:
        """Prints a stage's new output, under a heading unless it continues the last output."""
        if output := process.new_output():
            if self.on_screen is not process:
                print(f"\n-- output of {process.stage.name}")
                self.on_screen = process
            print(output.removesuffix("\n"), flush=True)

    def running_stages(self) -> list[Stage]:
        """Returns the stages that run now."""
        return [process.stage for process in self.running]

    def take_earlier_passes(self) -> None:
        """Settles the ready stages that need not run, so that they wait for no core."""
        for stage in list(self.waiting):
            unfinished = [*self.waiting, *self.running_stages()]
            if stage.name in self.asked or not schedule.is_ready(stage, unfinished):
                continue
            self.asked.add(stage.name)
            if outcome := self.hooks.earlier(stage):
                self.waiting.remove(stage)
                self.results.append(summary.Result(stage, outcome))
                self.say(f"{stage.name}: not repeated, it has passed with these inputs")

    def start_next(self) -> None:
        """Starts all that may start now."""
        self.take_earlier_passes()
        for stage in schedule.next_stages(self.waiting, self.running_stages(), self.cores):
            self.waiting.remove(stage)
            if self.hooks.allows(stage):
                self.say(f"{stage.name}: {' '.join(map(str, stage.command))}")
                self.running[Process(stage)] = load.sample()
                self.on_screen = None
            else:
                self.say(f"{stage.name}: left for the next run")

    def watch(self) -> None:
        """Waits until a stage has ended."""
        claiming = [process for process in self.running if process.stage.cores != SPARE]
        # Several stages would mix their lines, so each is shown when it ends.
        foreground = claiming or list(self.running)
        while True:
            for process in self.running:
                if process.stage.cores == SPARE:
                    process.stand_back(has_company=bool(claiming))
                if outcome := process.poll():
                    self.collect(process, outcome)
                    return
            if len(foreground) == 1:
                self.show(foreground[0])
            self.timeline.note(stage.name for stage in self.running_stages())
            time.sleep(POLL_S)

    def collect(self, process: Process, outcome: Outcome) -> None:
        """Takes the outcome of a stage that has ended."""
        stage = process.stage
        start = self.running.pop(process)
        self.results.append(summary.Result(stage, outcome, start, load.sample()))
        self.show(process)
        verdict = "FAILED" if outcome.failed else "ok"
        times = f"{outcome.seconds:.0f} s, with {outcome.cpu_seconds:.0f} s of CPU"
        self.say(f"{stage.name}: {verdict} after {times}")
        self.hooks.ended(stage, outcome)
        if stage.essential and outcome.failed:
            self.say(f"the rest is not run: it needs {stage.name}")
            self.abandon()

    def abandon(self) -> None:
        """Ends all stages, and counts none of them."""
        self.waiting.clear()
        for process in self.running:
            process.stop()
        while self.running:
            process, _ = self.running.popitem()
            if process.child.returncode is None:
                process.wait()


def run_all(chosen: Sequence[Stage], hooks: Hooks | None = None, cores: int = 0) -> int:
    """Runs the stages on so many cores, or on all. Prints the end, and returns the exit code."""
    stages.LOGS.mkdir(parents=True, exist_ok=True)
    run = Run(chosen, hooks or Hooks(), cores or len(os.sched_getaffinity(0)))
    if (left := stages.disk_left()) < DISK_NEEDED:
        needed = f"from nothing, a whole run needs {DISK_NEEDED / 1e9:.0f} GB"
        run.say(f"{left / 1e9:.1f} GB of disk are left; {needed}")
    try:
        while run.waiting or run.running:
            count = len(run.waiting)
            run.start_next()
            if run.running:
                run.watch()
            elif len(run.waiting) == count:
                names = ", ".join(stage.name for stage in run.waiting)
                raise ValueError(f"{names} cannot start: list each stage after those it needs")
    finally:
        run.abandon()
    return summary.close(run.results, run.timeline.first, load.sample())
