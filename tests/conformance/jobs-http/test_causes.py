"""Failures of one kind share a cause, and those of different kinds do not."""

import contextlib
from pathlib import Path

from caller import Cluster
from test_queues import FIRST_USE, JobQueue

STACK = """Traceback (most recent call last):
  File "shop.py", line 7, in bill
    session.commit()
"""
# As SQLAlchemy words it.
DATABASE = """{kind}: no such row
DETAIL:  Key (name)=({name}) is not present.
[parameters: {{'name': '{name}'}}]
(Background on this error at: https://sqlalche.me/e/20/gkpj)"""
GROUP = """ExceptionGroup: unhandled errors in a TaskGroup (1 sub-exception)
  + Exception Group Traceback (most recent call last):
  |   File "shop.py", line 3, in bill
  |     async with asyncio.TaskGroup() as group:
  | ExceptionGroup: unhandled errors in a TaskGroup (1 sub-exception)
  +-+---------------- 1 ----------------
    | Traceback (most recent call last):
    |   File "shop.py", line 9, in fetch
    |     raise error
    | {}
    +------------------------------------"""


def from_library(name: str) -> str:
    message = DATABASE.format(kind="IntegrityError", name=name)
    return f"{message}\n{STACK}{message}"


def from_python(name: str) -> str:
    return STACK + DATABASE.format(kind="DataError", name=name)


ERRORS = {
    "IntegrityError: no such row": [from_library("ann"), from_library("bob")],
    "DataError: no such row": [from_python("ann"), from_python("bob")],
    "OSError: disk # is full": [GROUP.format(f"OSError: disk {disk} is full") for disk in (1, 2)],
    "KeyError: 'name'": [GROUP.format("KeyError: 'name'")],
    "no card of <#>, or of #.": [
        f"no card of <{address}>, or of {address}."
        for address in ("ann@example.com", "bob.b+shop@mail.example.co.uk")
    ],
    "took # s": ["took 1.5 s", "took 2 s"],
}


def test_the_details_of_a_job_are_no_part_of_its_cause(
    stack: contextlib.ExitStack, folder: Path
) -> None:
    queue = JobQueue(Cluster(stack, folder, **FIRST_USE), "q")
    for errors in ERRORS.values():
        for error in errors:
            queue.send()
            queue.report("nack", queue.receive()[0], retry=False, error=error)
    groups = queue.sidecar.call(f"{queue.group}/counts?by=cause")["groups"]
    found = {group["name"]: group["counts"]["failed"] for group in groups}
    assert found == {cause: len(errors) for cause, errors in ERRORS.items()}
