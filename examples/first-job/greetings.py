"""The job and the worker of docs/kubernetes-first-job.md."""

import waybill

greetings = waybill.Queue("greetings")


@greetings.job
def greet(job: waybill.Job, name: str) -> str:
    return f"Hello, {name}!"


if __name__ == "__main__":
    greetings.work()
