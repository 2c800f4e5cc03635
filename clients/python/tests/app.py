"""A worker for the tests that need its process. Its argument has the options of `work`, as JSON."""

import ctypes
import json
import multiprocessing
import os
import signal
import sys
import threading
import time

import waybill

queue = waybill.Queue("q", retries=50)


def note(line):
    with open("notes", "a") as notes:
        notes.write(f"{line}\n")


@queue.job
def gated(job, name):
    """Runs until the file of its name exists."""
    note(f"begin {name}")
    while not os.path.exists(name):
        if job.stopping:
            job.save(job.stopping)
        time.sleep(0.02)
    return [job.attempt, job.checkpoint, threading.current_thread() is threading.main_thread()]


@queue.job
def forking(job, leaves_child):
    context = multiprocessing.get_context("fork")
    started = context.Event()

    def idle():
        # Like a long native call, a lock that is taken twice never lets a Python handler run.
        lock, mutex = ctypes.CDLL(None).pthread_mutex_lock, ctypes.create_string_buffer(128)
        lock(mutex)
        started.set()
        lock(mutex)

    child = context.Process(target=idle, daemon=True)
    child.start()
    started.wait()
    if leaves_child and job.attempt == 1:
        os.kill(os.getpid(), signal.SIGKILL)
    time.sleep(0.1)
    child.terminate()
    child.join()
    return child.exitcode


@queue.job
def delegating(job, name):
    child = multiprocessing.get_context("fork").Process(target=gated, args=(job, name))
    child.start()
    child.join()
    return child.exitcode


@queue.job
def hung(job):
    note("hung")
    time.sleep(600)


@queue.job
def reloading(job):
    if job.attempt == 1:
        os.execv(sys.executable, [sys.executable, *sys.argv])


@queue.job
def echoed(job):
    for _ in range(3):
        signal.raise_signal(signal.SIGINT)
    job.save(1)
    return job.stopping


@queue.job
async def leaf(job, number):
    note(job.id)
    return number


@queue.job
async def tree(job, leaves):
    return sum(it.result() for it in await job.agather("leaves", map(leaf.call, range(leaves))))


if __name__ == "__main__":
    # No test may depend on the speed of the machine.
    waybill._feed.POLL_S = waybill._signals.ECHO_S = waybill._session.CLOSE_TIMEOUT_S = 200
    waybill._worker.STOP_GRACE_S = float(os.environ.get("STOP_GRACE_S", 200))
    if cron := os.environ.get("CRON"):
        queue.schedule(cron, leaf.call(0))
    queue.work(**json.loads(sys.argv[1] if sys.argv[1:] else "{}"))
