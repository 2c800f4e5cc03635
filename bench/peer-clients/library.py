"""One Python process for bench/libraries, with the input and output of library.js."""

import json
import sys
from types import SimpleNamespace

LOAD = SimpleNamespace(**json.loads(sys.argv[1]))
if LOAD.system == "gevent":
    from gevent import monkey

    monkey.patch_all()

# gevent must patch these modules before their import.
# ruff: noqa: E402
import asyncio
import itertools
import os
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

BODY = "x" * 1024


def begin() -> float:
    os.write(1, b"begun\n")
    return time.monotonic()


def finish(began: float, last: str) -> None:
    os.write(1, f"{json.dumps([LOAD.count / (time.monotonic() - began), last])}\n".encode())
    time.sleep(60)
    os._exit(0)


def time_sends(send_all: Callable[[Iterator[int]], list[str]]) -> None:
    """`send_all` sends a job for each number, and returns their ids."""
    send_all(iter(range(LOAD.warm)))
    began = begin()
    finish(began, send_all(iter(range(LOAD.count)))[-1])


def timed_handler(stored: Callable[[], object]) -> Callable[[str], int]:
    """Returns the work of a job. `stored` waits for the result of the last job that was sent."""
    numbers, began = itertools.count(1), 0.0

    def end() -> None:
        assert stored() == len(BODY)
        finish(began, LOAD.last)

    def handle(body: str) -> int:
        nonlocal began
        if (number := next(numbers)) == LOAD.warm:
            began = begin()
        elif number == LOAD.warm + LOAD.count:
            threading.Thread(target=end).start()
        return len(body)

    return handle


def with_waybill() -> None:
    import waybill

    queue = waybill.Queue(LOAD.queue)
    handle = timed_handler(lambda: measure.get(LOAD.last).result())

    @queue.job
    def measure(job: waybill.Job, body: str) -> int:
        return handle(body)

    if LOAD.action == "work":
        queue.work()
    else:
        time_sends(lambda numbers: [measure.send(BODY).id for _ in numbers])


def with_asyncio() -> None:
    import waybill

    queue = waybill.Queue(LOAD.queue)
    handle = timed_handler(lambda: measure.get(LOAD.last).result())

    @queue.job
    async def measure(job: waybill.Job, body: str) -> int:
        return handle(body)

    async def send_all(numbers: Iterator[int]) -> list[str]:
        ids = []

        async def lane() -> None:
            for _ in numbers:
                ids.append((await measure.asend(BODY)).id)

        await asyncio.gather(*(lane() for _ in range(LOAD.at_once)))
        return ids

    with asyncio.Runner() as runner:
        if LOAD.action == "work":
            runner.run(queue.awork(concurrency=LOAD.at_once))
        else:
            time_sends(lambda numbers: runner.run(send_all(numbers)))


def with_processes() -> None:
    """Each child runs this function too. The worker counts their jobs through a named pipe."""
    import waybill

    queue, is_child = waybill.Queue(LOAD.queue), __name__ != "__main__"
    pipe = f"{tempfile.gettempdir()}/waybill-bench-{os.getppid() if is_child else os.getpid()}"
    counter = os.open(pipe, os.O_WRONLY) if is_child else -1

    @queue.job
    def measure(job: waybill.Job, body: str) -> int:
        os.write(counter, b".")
        return len(body)

    def count() -> None:
        handle = timed_handler(stored)
        with open(pipe, "rb") as marks:
            while marks.read(1):
                handle(BODY)

    def stored() -> int:
        os.unlink(pipe)
        return measure.get(LOAD.last).result()

    if LOAD.action != "work":
        time_sends(lambda numbers: [measure.send(BODY).id for _ in numbers])
    elif not is_child:
        os.mkfifo(pipe)
        threading.Thread(target=count, daemon=True).start()
        queue.work(processes=LOAD.at_once)


def with_celery() -> None:
    """The system is the name of Celery's pool."""
    from celery import Celery
    from celery.worker.request import Request

    # A sender that knows the backend would subscribe to each result, which takes time.
    app = Celery(broker=LOAD.broker, backend=LOAD.backend if LOAD.action == "work" else None)
    if LOAD.broker.startswith("waybill"):
        import waybill.celery

        waybill.celery.setup(app)
    app.conf.update(task_acks_late=True, task_default_queue=LOAD.queue)
    # At a limit of the prefetch, the pools pause for up to seconds.
    app.conf.update(worker_prefetch_multiplier=0, broker_pool_limit=LOAD.at_once)
    # Otherwise each greenlet opens a connection of its own for its one result.
    app.conf.result_backend_thread_safe = True

    def stored() -> object:
        while (result := app.backend.get_task_meta(LOAD.last)["result"]) is None:
            time.sleep(0.001)
        return result

    handle = timed_handler(stored)

    class Counted(Request):  # type: ignore[misc]
        """Counts in the main process, since each child sees only its own tasks."""

        def on_accepted(self, *args: object) -> None:
            super().on_accepted(*args)
            handle(BODY)

    def measure(body: str) -> int:
        return len(body)

    if LOAD.system == "prefork":
        task = app.task(name="measure", Request=Counted)(measure)
    else:
        task = app.task(name="measure")(handle)

    def send_all(numbers: Iterator[int]) -> list[str]:
        ids = []

        def lane(_: int) -> None:
            with app.producer_or_acquire() as producer:
                for _ in numbers:
                    ids.append(task.apply_async([BODY], producer=producer).id)

        with ThreadPoolExecutor(LOAD.at_once) as pool:
            list(pool.map(lane, range(LOAD.at_once)))
        return ids

    if LOAD.action == "work":
        quiet = "--without-gossip --without-mingle --without-heartbeat -l error"
        app.worker_main(f"-q worker -P {LOAD.system} -c {LOAD.at_once} {quiet}".split())
    else:
        time_sends(send_all)


OURS = {"waybill": with_waybill, "asyncio": with_asyncio, "processes": with_processes}
OURS.get(LOAD.system, with_celery)()
