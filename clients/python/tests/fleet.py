"""Two queues for the tests of `python -m waybill`, of child processes and of hung jobs."""

import asyncio
import ctypes
import os
import socket
import subprocess
import threading
import time

import waybill

videos = waybill.Queue("q", retries=0)
mails = waybill.Queue("mails", retries=0)
timed = waybill.Queue("timed", retries=0, job_timeout=3)
kept = []
has_bystander = threading.Event()

if grace := os.environ.get("STOP_GRACE_S"):
    waybill._worker.STOP_GRACE_S = float(grace)
    waybill._session.CLOSE_TIMEOUT_S = 200


def note(line):
    with open("notes", "a") as notes:
        notes.write(f"{line}\n")


@videos.on_start
@mails.on_start
def load():
    note(f"loaded {os.getpid()}")


def gated(job, name):
    """Runs until the file of its name exists."""
    note(f"begin {name}")
    while not os.path.exists(name):
        if job.stopping:
            job.save(job.stopping)
        time.sleep(0.02)
    return [os.getpid(), job.attempt, job.checkpoint]


video, mail = videos.job(gated), mails.job(gated)


def take_lock_twice(library):
    mutex = ctypes.create_string_buffer(128)
    library.pthread_mutex_lock(mutex)
    library.pthread_mutex_lock(mutex)


def hang(job, how):
    """Never returns."""
    helper = subprocess.Popen(["sleep", "600"]).pid if how == "gil and subprocess" else 0
    note(f"hung {os.getpid()} {helper}")
    for step in range(1000):
        job.progress(0.25, f"step {step}")
    job.progress(0.5, how)
    try:
        if how == "socket":
            near, _far = socket.socketpair()
            near.recv(1)
        while how == "loop" or (how == "gil after its stop" and not job.stopping):
            time.sleep(0.01)
        take_lock_twice(ctypes.CDLL(None) if how == "native" else ctypes.PyDLL(None))
    finally:
        note(f"cleaned {how}")


hung, overdue = videos.job(hang), timed.job(hang)


@timed.job
def bystander(job):
    """Is sound, but runs until its timeout."""
    has_bystander.set()
    while not job.stopping:
        time.sleep(0.01)
    raise TimeoutError


@timed.job
def hold_gil(job):
    while not has_bystander.is_set():
        time.sleep(0.01)
    take_lock_twice(ctypes.PyDLL(None))


@timed.job
async def hold_loop(job):
    while not has_bystander.is_set():
        await asyncio.sleep(0.01)
    time.sleep(600)


@videos.job
def shell(job):
    subprocess.run("sleep 600 & echo spawned $! >> notes; wait", shell=True)


@videos.job
async def block_loop(job):
    job.progress(0.5, "blocking")
    time.sleep(600)


@videos.job
def pid(job, mebibytes=0):
    kept.append(b"x" * (mebibytes << 20))
    return os.getpid()


@videos.job
def crash(job, how):
    if how == "segfault":
        ctypes.string_at(0)
    if how == "interrupt":
        raise KeyboardInterrupt
    if how == "exit":
        os._exit(3)
    os.kill(os.getpid(), 9)


@videos.job
async def family(job, size: int) -> list:
    await asyncio.sleep(0)
    children = await job.agather("all", [pid.call()] * size)
    return [len([child.result() for child in children]), job.metadata, job.is_last_attempt]
