"""A worker of the Python library, with the suite's job."""

import time

import job
import waybill

greetings = waybill.Queue("greetings")


@greetings.job
def run(own: waybill.Job, name: str) -> str:
    def is_told(seconds):
        time.sleep(seconds)
        return own.stopping

    job.run(name, own.attempt, None, is_told, report=lambda _: own.progress(text="working"))
    return "done"


greetings.work(job.CONCURRENCY)
