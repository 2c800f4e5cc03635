"""Functions that change in a rollout, and names that collide."""

import ast
import dataclasses
import graphlib
import importlib
import sys
from typing import TypedDict

import msgspec
import pydantic
import pytest
import waybill
from support import SOURCE, reaches


def test_an_unknown_argument_leaves_the_job_to_newer_workers(site):
    old, new = site.queue(), site.queue()
    old.job(name="encode")(lambda job, url: "old")
    encode = new.job(name="encode")(lambda job, url, height=720: [height, job.attempt])
    run = encode.send("a", height=1080)
    old.drain()
    assert "with the parameter 'height'" in reaches(run, "snoozed").error
    assert "unknownSince" in site.job(run.id)
    assert run.retry() and new.drain() == 1 and run.result(0) == [1080, 1]


def test_keyword_arguments_take_the_rest(site):
    queue = site.queue()

    @queue.job
    def tolerant(job, url: str, **later: set[int]) -> str:
        return repr(later)

    run = tolerant.send("a", sizes={1}, later={2})
    queue.drain()
    assert run.result(0) == "{'sizes': {1}, 'later': {2}}"
    with pytest.raises(TypeError, match="multiple values"):
        tolerant.send("a", job={1})


@dataclasses.dataclass
class Order:
    id: int


class Row(TypedDict):
    id: int


class Tagged(msgspec.Struct, tag=True, rename="upper"):
    id: int


class Model(pydantic.BaseModel):
    number: int = pydantic.Field(alias="id")


class Lenient(Model, extra="ignore"):
    pass


class Strict(Model, extra="forbid"):
    pass


class Closed(msgspec.Struct, forbid_unknown_fields=True):
    id: int


@pytest.mark.parametrize(
    ("kind", "known", "state"),
    [
        (Order, {"id": 1}, "snoozed"),
        (Row, {"id": 1}, "snoozed"),
        (Tagged, {"type": "Tagged", "ID": 1}, "snoozed"),
        (Model, {"id": 1}, "snoozed"),
        (pydantic.dataclasses.dataclass(Order), {"id": 1}, "snoozed"),
        (Strict, {"id": 1}, "snoozed"),
        (Closed, {"id": 1}, "snoozed"),
        (Lenient, {"id": 1}, "succeeded"),
    ],
)
def test_a_job_with_an_unknown_field_waits_for_newer_workers(site, kind, known, state):
    queue = site.queue()

    @queue.job
    def refund(job, orders: dict[int, list[kind]]) -> None: ...

    newer = site.queue().job(name="refund")(lambda job, orders: None)
    usual, run = (newer.send({"7": [order]}) for order in (known, known | {"dry_run": True}))
    queue.drain()
    assert usual.status().state == "succeeded"
    assert ("dry_run" in (reaches(run, state).error or "")) == (state == "snoozed")


def test_a_second_function_of_one_name_is_refused():
    class Bucket:
        def empty(self, job): ...

    def scale_by(factor):
        return lambda job: factor

    bucket = Bucket()
    for first, same, other in [
        (scale_by(2), scale_by(2), scale_by(3)),
        (bucket.empty, bucket.empty, Bucket().empty),
    ]:
        define = waybill.Queue("q").job(name="one")
        define(first)
        define(same)
        with pytest.raises(ValueError, match="has the name one already"):
            define(other)


SHARED = waybill.Queue("shared")


@pytest.mark.parametrize("number", [1, 2])
def test_each_test_may_define_a_function_anew(number):
    SHARED.job(name="local")(lambda job: number)


def test_a_reloaded_module_replaces_its_function_and_its_hook(site, stack, monkeypatch):
    source = """
from home import queue, seen
import contextlib

@queue.around_job
@contextlib.contextmanager
def hook(job):
    seen.append({0})
    yield

@queue.job
def version(job):
    return {0}
"""
    (site.folder / "home.py").write_text("import waybill\nqueue, seen = waybill.Queue('q'), []")
    (site.folder / "edited.py").write_text(source.format(1))
    monkeypatch.syspath_prepend(site.folder)
    module = importlib.import_module("edited")
    for name in ("home", "edited"):
        stack.callback(sys.modules.pop, name)
    (site.folder / "edited.py").write_text(source.format(22))
    run = importlib.reload(module).version.send()
    module.queue.drain()
    assert run.result(0) == 22 and module.seen == [22]


def test_no_modules_import_each_other():
    imports = {}
    for file in (SOURCE / "waybill").glob("*.py"):
        nodes = ast.walk(ast.parse(file.read_text()))
        own = [node for node in nodes if isinstance(node, ast.ImportFrom) and node.level]
        imports[file.stem] = {node.module or name.name for node in own for name in node.names}
    graphlib.TopologicalSorter(imports).prepare()
