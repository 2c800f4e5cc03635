"""Builds a worker from the options of `work`."""

import dataclasses
import math
import os
from dataclasses import dataclass

from . import _registry
from ._blocking import is_main_thread, run_blocking
from ._channel import Channel
from ._feed import Feed
from ._processes import ProcessOptions, ProcessWorker
from ._registry import Registry
from ._session import Session, new_name
from ._slots import Slots
from ._threads import Threads
from ._wire import Duration, log, seconds
from ._worker import Limits, Worker

CONCURRENCY_MAX = 65535
SESSION_QUEUES_MAX = 1024


@dataclass(frozen=True, kw_only=True)
class Options:
    """The arguments of `work`, and three that only the library's own commands set."""

    concurrency: int | None = None
    processes: int | None = None
    drain_timeout: Duration | None = None
    stop_timeout: Duration | None = None
    max_jobs: int | None = None
    max_idle: Duration | None = None
    max_jobs_per_process: int | None = None
    max_memory_per_process: int | None = None
    modules: tuple[str, ...] = ()
    # Without it, each queue has the whole concurrency, as Django's command promises.
    shares_concurrency: bool = True
    drains_at_hangup: bool = False

    def __post_init__(self) -> None:
        check_count("concurrency", self.concurrency, CONCURRENCY_MAX)
        check_count("processes", self.processes, CONCURRENCY_MAX)
        check_count("max_jobs", self.max_jobs)
        for name in ("max_jobs_per_process", "max_memory_per_process"):
            check_count(name, getattr(self, name))
            if getattr(self, name) and not self.processes:
                raise ValueError(f"{name} needs processes")
        if self.max_idle and not seconds(self.max_idle):
            raise ValueError("max_idle must be 0 or more")
        if self.processes and (self.concurrency or 0) > self.processes:
            raise ValueError("a process runs one job at a time, so concurrency exceeds processes")

    def slot_count(self) -> int:
        count = concurrency_or_variable(self.concurrency, self.processes or 1)
        if self.processes and count != self.processes and self.concurrency is None:
            log.warning(
                "WAYBILL_CONCURRENCY is %d, but processes is %d; the lower one applies",
                count,
                self.processes,
            )
        return min(count, self.processes or count)

    def limits(self) -> Limits:
        return Limits(
            drain_timeout=None if self.drain_timeout is None else seconds(self.drain_timeout),
            stop_timeout=None if self.stop_timeout is None else seconds(self.stop_timeout),
            max_jobs=self.max_jobs,
            max_idle=None if self.max_idle is None else seconds(self.max_idle),
        )


def work(registries: list[Registry], options: Options) -> None:
    if _registry.loading is not None:
        raise RuntimeError(
            'a child process imports this module; put work() under `if __name__ == "__main__":`'
        )
    count, limits = options.slot_count(), options.limits()
    owns_process = is_main_thread()

    def create(threads: Threads) -> Worker:
        feeds = create_feeds(registries, count, threads, options)
        if not options.processes:
            return Worker(feeds, dataclasses.replace(limits, owns_process=owns_process))
        process_options = ProcessOptions(
            max_jobs=options.max_jobs_per_process,
            max_memory_bytes=options.max_memory_per_process,
            modules=options.modules,
        )
        return ProcessWorker(feeds, limits, process_options)

    uses_caller = count == 1 and not options.processes
    run_blocking(create, uses_caller, signal_limit=2, drains_at_hangup=options.drains_at_hangup)


async def awork(registries: list[Registry], options: Options) -> None:
    feeds = create_feeds(registries, options.slot_count(), Threads(), options)
    await Worker(feeds, options.limits()).run()


def create_feeds(
    registries: list[Registry], count: int, threads: Threads, options: Options
) -> list[Feed]:
    if not (registries := list(dict.fromkeys(registries))):
        raise ValueError("a worker needs a queue")
    groups: list[dict[Registry, Channel]] = []
    for registry in registries:
        registry.check()
        channel = registry.client._channel(registry.queue, is_blocking=False)
        group = next((group for group in groups if fits(channel, list(group.values()))), None)
        if group is None or not options.shares_concurrency:
            groups.append(group := {})
        group[registry] = channel
    name, feeds = new_name(), []
    slots = Slots(count, options.max_jobs)
    for index, group in enumerate(groups):
        if index and not options.shares_concurrency:
            slots, threads = Slots(count), Threads()
        own_name = f"{name}.{index}" if len(groups) > 1 else name
        session = Session(list(group.values()), own_name, count)
        feeds += [Feed(channel, owner, session, slots, threads) for owner, channel in group.items()]
    return feeds


def fits(channel: Channel, others: list[Channel]) -> bool:
    """Returns whether a queue can share a session, which has one server, user and namespace."""
    endpoint, other_endpoint = channel.transport.endpoint, others[0].transport.endpoint
    return (
        endpoint._replace(timeout=0) == other_endpoint._replace(timeout=0)
        and len(others) < SESSION_QUEUES_MAX
        and all(other.queue.name != channel.queue.name for other in others)
    )


def check_count(name: str, value: int | None, most: float = math.inf) -> None:
    if value is not None and not isinstance(value, int):
        raise TypeError(f"{name} must be an int, not {value!r}")
    if value is not None and not 1 <= value <= most:
        bounds = "at least 1" if most == math.inf else f"from 1 to {most}"
        raise ValueError(f"{name} must be {bounds}, not {value}")


def concurrency_or_variable(given: int | None, default: int = 1) -> int:
    if given is not None:
        return given
    text = os.environ.get("WAYBILL_CONCURRENCY", "").strip()
    if not text:
        return default
    if not text.isdecimal():
        raise ValueError(f"WAYBILL_CONCURRENCY must be a whole number, not {text!r}")
    check_count("WAYBILL_CONCURRENCY", int(text), CONCURRENCY_MAX)
    return int(text)
