"""Decides which stages start next. It starts nothing itself, and reads no clock."""

from collections.abc import Sequence

from stages import SPARE, Stage

# Sums of tenths are not exact.
ROUNDING = 1e-6


def is_ready(stage: Stage, unfinished: Sequence[Stage]) -> bool:
    """Whether all that the stage needs has ended, or is no part of this run."""
    return not any(other.name in stage.needs for other in unfinished)


def claim(stage: Stage, cores: int) -> float:
    """Returns the cores that the stage takes of a machine, which may have fewer than it names."""
    return min(stage.cores, cores)


def next_stages(waiting: Sequence[Stage], running: Sequence[Stage], cores: int) -> list[Stage]:
    """Returns the waiting stages to start now. The earlier stage in `waiting` has precedence."""
    if any(stage.alone for stage in running):
        return []
    started: list[Stage] = []
    free = cores - sum(claim(stage, cores) for stage in running)
    # A waiting stage keeps its locks from later ones too, so that they get them in their order.
    taken = {lock for stage in running for lock in stage.locks}
    for stage in waiting:
        is_locked_out = not taken.isdisjoint(stage.locks)
        taken.update(stage.locks)
        if is_locked_out or not is_ready(stage, [*waiting, *running]):
            continue
        if stage.alone:
            return started if running or started else [stage]
        if stage.cores == SPARE or claim(stage, cores) <= free + ROUNDING:
            started.append(stage)
            free -= claim(stage, cores)
        elif claim(stage, cores) == cores:
            # Small stages could follow each other so that the machine is never empty. The stage
            # that needs all of it would then run last, and so would all that wait for its locks.
            free = 0
    return started
