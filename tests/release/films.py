"""An application for the last release's library and today's. Its argument is `work` or `send`.

Each process appends what it does to the file `events`, under the name in `FILMS_PROCESS`.
"""

import itertools
import json
import os
import sys
import time
from pathlib import Path

import waybill

SCENES = [1, 2, 3]
SEND_INTERVAL_S, CLIPS_PER_FILM, RESULT_LIMIT_S = 0.2, 10, 120

films = waybill.Queue("films")


def note(kind: str, name: str) -> None:
    event = {"kind": kind, "name": name, "process": os.environ["FILMS_PROCESS"]}
    with open("events", "a") as events:
        events.write(json.dumps(event) + "\n")


@films.job
def clip(job: waybill.Job) -> None:
    note("clip", job.id)


@films.job
def scene(job: waybill.Job, number: int, is_long: bool) -> int:
    note("long scene" if is_long else "scene", job.id)
    time.sleep(1)
    while is_long and not Path("finish").exists():
        time.sleep(0.2)
    return number


@films.job
def film(job: waybill.Job, is_long: bool) -> list[int]:
    children = job.gather("scenes", [scene.call(number, is_long) for number in SCENES])
    note("long film" if is_long else "film", job.id)
    return [child.result() for child in children]


@films.job
def report(job: waybill.Job) -> None:
    assert job.tick
    note("report", job.tick.isoformat())


def send() -> None:
    """Sends until the file `stop` exists. Fails unless each job then has its result."""
    clips = []
    parents = [film.send(True)]
    for number in itertools.count():
        if Path("stop").exists():
            break
        clips.append(clip.send())
        if number % CLIPS_PER_FILM == 0:
            parents.append(film.send(False))
        time.sleep(SEND_INTERVAL_S)
    for run in clips:
        run.result(RESULT_LIMIT_S)
    for parent in parents:
        assert parent.result(RESULT_LIMIT_S) == SCENES


films.schedule("* * * * *", report.call())

if __name__ == "__main__":
    if sys.argv[1] == "send":
        send()
    else:
        films.work(concurrency=12)
