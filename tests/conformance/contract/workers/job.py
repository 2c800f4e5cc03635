"""The job that every kind of worker runs. Its body is its name, which says what it does.

It notes its events in events.log, and a check holds it up by locking the file NAME.gate.
"""

import fcntl
import os
import signal
import time

WORKER, CONCURRENCY = os.environ["WORKER_NAME"], int(os.environ["CONCURRENCY"])


def is_held(name):
    with open(f"{name}.gate", "a") as gate:
        try:
            fcntl.flock(gate, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False


def block_interpreter(name):
    import ctypes  # A program starts for each job, so only jobs that need a module pay for it.

    with open(f"{name}.gate") as gate:
        ctypes.PyDLL(None).flock(gate.fileno(), fcntl.LOCK_SH)  # PyDLL keeps the GIL.


def fail_natively(name):
    import ctypes
    import resource

    if name == "crashing":
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        ctypes.string_at(0)
    mutex = ctypes.create_string_buffer(128)
    for _ in range(2):
        ctypes.CDLL(None).pthread_mutex_lock(mutex)


def report_progress(token):
    from urllib.request import urlopen

    url = f"http://{os.environ['ROCKETMQ_ENDPOINTS']}/v1/leases/{token}/extend"
    urlopen(url, b'{"progress": {"text": "working"}}').close()


def run(name, attempt, token, is_told, victim=None, report=report_progress):
    """Returns if the job succeeds. `is_told(seconds)` waits for the request to stop.

    A poison job kills the process `victim`, by default its own.
    """

    def note(event):
        with open("events.log", "a") as log:
            log.write(f"{event} {name} {WORKER} {attempt} {os.getpid()} {time.monotonic()}\n")

    note("begin")
    if WORKER == "sick":
        raise RuntimeError("this worker fails every job")
    if name == "blocking":
        block_interpreter(name)
    if name in ("hung", "crashing"):
        fail_natively(name)
    while is_held(f"{name}-progress"):
        report(token)
        time.sleep(1)
    while is_held(name):
        if is_told(0.25):
            note("told")
            while is_held(f"{name}-cleanup"):
                time.sleep(0.25)
            raise InterruptedError("the job was stopped")
    # A neighbour outlasts the poison job, so it succeeds only apart from that.
    time.sleep({"poison": 1, "neighbour": 3, "backlog": 0.2}.get(name.partition("-")[0], 0))
    if name == "poison":
        os.kill(victim or os.getpid(), signal.SIGKILL)
    note("end")
