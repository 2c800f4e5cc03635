"""A worker that polls. A thread extends each lease, so a job must not hold the GIL for long."""

import os
import socket
from threading import Event, Thread

import jobs

LEASE = {"invisibleMs": 30_000}


def keep_lease(job: jobs.Job, stop: Event) -> None:
    while not stop.wait(5):
        if jobs.call(f"leases/{job['receiptHandle']}/extend", LEASE, until=stop) is None:
            stop.set()


def main(work: jobs.Work, concurrency: int = 1) -> None:
    def handle(job: jobs.Job) -> None:
        stop = Event()
        Thread(target=keep_lease, args=(job, stop), daemon=True).start()
        jobs.run(work, job, stop)
        stop.set()

    name = os.getenv("WORKER_NAME", socket.gethostname())
    jobs.receive(handle, concurrency, worker=name, **LEASE)


if __name__ == "__main__":
    main(jobs.greet)
