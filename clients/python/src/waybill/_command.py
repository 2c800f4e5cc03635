"""The command that runs a worker."""

import argparse
import dataclasses
import importlib
import os
import re
import sys
from typing import Any

from . import _reload, _session, _work
from ._errors import Error
from ._queue import Queue

SECONDS = {"": 1, "ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400}
DURATION_PART = r"\d+(?:\.\d+)?(?:ms|s|m|h|d)"
BYTES = {"": 1, "B": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
BYTES |= {"kB": 10**3, "MB": 10**6, "GB": 10**9}


class WrongTarget(Exception):
    """A target names no queue."""


def main(words: list[str]) -> int:
    parser = create_parser()
    given = parser.parse_intermixed_args(words)
    modules = tuple(target.partition(":")[0] for target in given.targets)
    try:
        options = read_options(vars(given), modules)
    except ValueError as error:
        parser.error(str(error))
    if given.reload:
        return _reload.supervise([sys.executable, "-m", "waybill", *words], modules)
    _reload.end_with(given.lifeline)
    try:
        queues = [queue for target in given.targets for queue in find_queues(target)]
        check_variables(parser, options)  # after the imports, which may set them
        options = dataclasses.replace(options, drains_at_hangup=True)
        _work.work([queue._registry for queue in queues], options)
    except WrongTarget as error:
        parser.error(str(error))
    except Error as error:
        print(f"waybill: {error}", file=sys.stderr)
        return 1
    return 0


def check_variables(parser: argparse.ArgumentParser, options: _work.Options) -> None:
    try:
        _work.concurrency_or_variable(options.concurrency)
        _session.stream_ms()
    except ValueError as error:
        parser.error(str(error))


def create_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m waybill",
        description="Runs jobs until SIGTERM or Ctrl-C, and then finishes those that have begun.",
        epilog="A duration is seconds, or has units as in 30s or 1h30m. A size is as in 512MiB.",
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("targets", nargs="+", metavar="MODULE[:QUEUE]", help="a queue's variable, or all in MODULE")
    add(
        "--concurrency",
        type=int,
        metavar="N",
        help="jobs at once, over all queues; by default WAYBILL_CONCURRENCY, --processes or 1",
    )
    add("--drain-timeout", type=duration, metavar="D", help="the time for jobs after a signal")
    add_options(parser)
    return parser


def add_options(parser: argparse.ArgumentParser) -> None:
    """Adds the options that Django's command has too."""
    add = parser.add_argument
    add("--processes", type=int, metavar="N", help="run jobs in N children, one in each at a time")
    add("--stop-timeout", type=duration, metavar="D", help="the time for a job after its stop")
    add("--max-jobs", type=int, metavar="N", help="end after N jobs")
    add("--max-idle", type=duration, metavar="D", help="end after this long without a job")
    add("--max-jobs-per-process", type=int, metavar="N", help="replace a child after N jobs")
    add(
        "--max-memory-per-process",
        type=size,
        metavar="SIZE",
        help="replace a child that has more than this after a job",
    )
    add("--reload", action="store_true", help="for development: restart when a source changes")
    add("--lifeline", type=int, help=argparse.SUPPRESS)


def read_options(
    given: dict[str, Any], modules: tuple[str, ...], shares_concurrency: bool = True
) -> _work.Options:
    """Raises `ValueError`, which names the options as they are typed."""
    try:
        return _work.Options(
            concurrency=given["concurrency"],
            processes=given["processes"],
            drain_timeout=given["drain_timeout"],
            stop_timeout=given["stop_timeout"],
            max_jobs=given["max_jobs"],
            max_idle=given["max_idle"],
            max_jobs_per_process=given["max_jobs_per_process"],
            max_memory_per_process=given["max_memory_per_process"],
            modules=modules,
            shares_concurrency=shares_concurrency,
        )
    except ValueError as error:
        text = re.sub(r"\bmax_\w+", lambda name: f"--{name[0].replace('_', '-')}", str(error))
        raise ValueError(text) from None


def duration(text: str) -> float:
    if re.fullmatch(f"(?:{DURATION_PART})+", text):
        return sum(quantity(part, SECONDS) for part in re.findall(DURATION_PART, text))
    return quantity(text, SECONDS)


def size(text: str) -> int:
    return round(quantity(text, BYTES))


def quantity(text: str, units: dict[str, float] | dict[str, int]) -> float:
    found = re.fullmatch(r"(\d{1,18}(?:\.\d+)?)([a-zA-Z]*)", text)
    if not found or found[2] not in units:
        names = ", ".join(unit for unit in units if unit)
        raise argparse.ArgumentTypeError(f"{text!r} is not a number, or one with any of {names}")
    return float(found[1]) * units[found[2]]


def find_queues(target: str) -> list[Queue]:
    name, _, variable = target.partition(":")
    if name.endswith(".py") or not all(part.isidentifier() for part in name.split(".")):
        raise WrongTarget(f"{name!r} is no module's name; for shop/jobs.py, write shop.jobs")
    try:
        module = importlib.import_module(name)
    except ModuleNotFoundError as error:
        if not f"{name}.".startswith(f"{error.name}."):
            raise  # The module exists, and one of its own imports fails.
        raise WrongTarget(f"there is no module {name} in {os.getcwd()} or on the path") from None
    # `isinstance` would evaluate lazy objects.
    queues = {key: value for key, value in vars(module).items() if issubclass(type(value), Queue)}
    if variable and variable not in queues:
        raise WrongTarget(f"{name} has no queue {variable}; it has: {', '.join(queues) or 'none'}")
    chosen = [queues[variable]] if variable else queues.values()
    if not (found := [queue for queue in chosen if queue._registry.functions]):
        raise WrongTarget(f"{target} has no queue with functions; import them in that module")
    return found
