"""A child process of a worker. It loads the application, and then runs one job at a time."""

import asyncio
import contextlib
import faulthandler
import importlib
import importlib.machinery
import importlib.util
import math
import os
import resource
import socket
import sys

import msgspec

from . import _client, _lifeline, _registry
from ._attempt import Attempt
from ._blocking import run_blocking
from ._board import Board, Cell
from ._child_wire import Begin, Done, Link, QueueOutline, Ready, Setup, Stop, read_setup
from ._delivery import Delivery
from ._registry import Registry
from ._spool import Spool
from ._threads import Threads

# The name of the main script in a child, as in multiprocessing.
MAIN_IN_CHILD = "__mp_main__"
ADVICE = "define queues, functions and hooks when a module is imported, outside `if __name__ == …`"


def main(connection: int, lifeline: int) -> None:
    _lifeline.end_group_with(lifeline)
    faulthandler.enable(file=2)  # The worker can name only the signal of a crash.
    link = socket.socket(fileno=connection)
    link.set_inheritable(False)
    setup = read_setup(link)
    _client.redirect(setup.test_endpoint)
    declared = load(setup)
    registries = [find(outline, declared) for outline in setup.queues]

    def create(threads: Threads) -> Child:
        return Child(link, setup, registries, threads)

    # systemd signals every process of a unit, but only the worker decides when a job stops.
    run_blocking(create, uses_caller=True, signal_limit=math.inf)


def load(setup: Setup) -> list[Registry]:
    """Imports the application, and returns its queues."""
    sys.argv[:] = setup.arguments
    declared: list[Registry] = []
    _registry.loading = declared
    spec = None
    if setup.main_module:
        spec = importlib.util.find_spec(setup.main_module)
    file = spec.origin if spec else setup.main_file
    if file:
        loader = importlib.machinery.SourceFileLoader(MAIN_IN_CHILD, file)
        module = importlib.util.module_from_spec(
            importlib.machinery.ModuleSpec(MAIN_IN_CHILD, None)
        )
        module.__file__, module.__spec__ = file, spec
        module.__package__ = spec.parent if spec else None
        sys.modules["__main__"] = sys.modules[MAIN_IN_CHILD] = module
        loader.exec_module(module)
    for name in setup.modules:
        importlib.import_module(name)
    _registry.loading = None
    return declared


def find(outline: QueueOutline, declared: list[Registry]) -> Registry:
    for registry in reversed(declared):
        if outline.is_part_of(QueueOutline.of(registry)):
            return registry
    raise SystemExit(f"a child process lacks queue {outline.name}, or a part of it; {ADVICE}")


class Child(Link[Begin | Stop]):
    def __init__(
        self, link: socket.socket, setup: Setup, registries: list[Registry], threads: Threads
    ) -> None:
        super().__init__(msgspec.json.Decoder(Begin | Stop))
        self.loop = asyncio.get_running_loop()
        self._link, self._setup = link, setup
        self._registries, self._threads = registries, threads
        self._board = None if setup.board is None else Board(setup.board, setup.board_size)
        self._attempt: Attempt | None = None
        self._jobs: asyncio.Queue[tuple[Attempt, Registry] | None] = asyncio.Queue()

    async def run(self) -> None:
        for registry in self._registries:
            await registry.start(self._threads)
        await self.connect(self._link)
        self.send(Ready())
        while job := await self._jobs.get():
            attempt, registry = job
            # As in any worker, each job has a task, and so context variables, of its own.
            outcome = await asyncio.create_task(attempt.run(registry, self._threads))
            await attempt.finish_output()
            memory_bytes = resident_bytes() if self._setup.reports_memory else 0
            self.send(Done(outcome, attempt.job._stopping, memory_bytes))
            attempt.delivery.waits.is_reported = True
        self.hang_up()

    def interrupt(self) -> None:
        """The worker gets the same signal."""

    def abort(self) -> None:
        self._jobs.put_nowait(None)

    def connection_lost(self, exc: Exception | None) -> None:
        self.abort()

    def on_message(self, message: Begin | Stop) -> None:
        if isinstance(message, Begin):
            self._begin(message)
        elif (attempt := self._attempt) and not attempt.job._stopping:
            attempt.stop(message.reason)
            # At a shutdown the job gets its time for a checkpoint.
            if message.reason != "shutdown" and not attempt.job._knows_of_stop:
                attempt.interrupt()

    def _begin(self, begin: Begin) -> None:
        registry = self._registries[begin.queue]
        channel = registry.client._channel(registry.queue, is_blocking=False)
        channel.transport.note_success()  # The worker has got this job there.
        delivery = Delivery(channel, begin.message)
        if self._board and begin.cell is not None:
            delivery.borrow(Cell(self._board, begin.cell, begin.session))
        if self._setup.spool is not None:
            delivery.spool = Spool(self._setup.spool)
        self._attempt = Attempt(delivery)
        self._jobs.put_nowait((self._attempt, registry))


def resident_bytes() -> int:
    with contextlib.suppress(OSError), open("/proc/self/statm", "rb") as file:
        return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return peak if sys.platform == "darwin" else peak << 10
