"""A worker of the Python library, with the suite's job."""

import contextlib
import os
import time

import job
import waybill

greetings = waybill.Queue("greetings")


def run(own: waybill.Job, name: str) -> str:
    def is_told(seconds):
        with contextlib.suppress(waybill.Stopped):  # A child process raises it with the request.
            time.sleep(seconds)
        return own.stopping

    # The death of a child process would not be that of its worker.
    victim = None if __name__ == "__main__" else os.getppid()
    job.run(name, own.attempt, None, is_told, victim, lambda _: own.progress(text="working"))
    return "done"


def run_in_new_code(own: waybill.Job, name: str, language: str = "en") -> str:
    return run(own, name)


greetings.job(name="run")(run_in_new_code if job.WORKER == "new" else run)


if __name__ == "__main__":
    greetings.work(job.CONCURRENCY)
