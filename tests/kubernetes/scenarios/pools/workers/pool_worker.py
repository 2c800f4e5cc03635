"""A worker of the library for Python."""

import os
import sys

import pool_job

import waybill

queue = waybill.Queue(os.environ["WAYBILL_QUEUE"])


@queue.job
def work(job: waybill.Job, name: str, seconds: float) -> None:
    stops = "--stoppable" in sys.argv
    pool_job.work(name, seconds, job.attempt, lambda: stops and bool(job.stopping))


if __name__ == "__main__":
    queue.work()
