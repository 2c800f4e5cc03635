"""A worker whose code knows only the short name of its queue."""

import pool_job

import waybill

queue = waybill.Queue("videos")


@queue.job
def work(job: waybill.Job, name: str, seconds: float) -> None:
    pool_job.work(name, seconds, job.attempt)


if __name__ == "__main__":
    queue.work()
