"""The cases of an ack that asks for the next jobs."""

import json

from contract.kit.cases import case

JOBS = 30
UNKNOWN_FIELD = {"code": "BAD_REQUEST", "status": 400, "message": "next", "retryable": False}


def calls(trial, path):
    return trial.proxy.requests.count(f"{path} HTTP/1.1".encode())


@case
def next_jobs(trial):
    """With a backlog, a job costs one request."""
    trial.create()
    jobs = [trial.send() for _ in range(JOBS)]
    trial.work()
    trial.result(jobs[-1])
    assert [line["id"] for line in trial.events("begin")] == jobs
    # The first job needs a receive, and an idle worker has one. A slow server may cause a few more.
    assert calls(trial, "/ack") + calls(trial, "/receive") < 1.3 * JOBS, "a job has two requests"


@case
def lost_next_jobs(trial):
    """A lost response loses no job, and gives the worker none beyond its slot."""
    trial.create()
    jobs = [trial.send() for _ in range(JOBS // 3)]
    running, waiting = trial.send("wait"), trial.send()
    faults = [trial.proxy.plan("lose request", "/ack")]
    faults += [trial.proxy.plan("lose response", "/ack", "receiptHandle") for _ in range(2)]
    trial.work()
    trial.event("begin", running)
    for job in jobs:
        assert trial.reaches(job, "succeeded")["attempts"] == 1
    assert all(fault.has_struck for fault in faults)
    assert (trial.count("running"), trial.status(waiting)["state"]) == (1, "waiting")
    trial.open_gate()
    trial.result(waiting)
    assert [line["attempt"] for line in trial.events("begin")] == [1] * (len(jobs) + 2)


@case
def next_jobs_in_order(trial):
    trial.create(ordered=True, concurrencyLimit=1)
    jobs = [trial.send(messageGroup="cart") for _ in range(JOBS // 3)]
    trial.work(4)
    trial.result(jobs[-1])
    assert [line["id"] for line in trial.events("begin")] == jobs


@case
def no_next_jobs_in_a_drain(trial):
    trial.create()
    job, later = trial.send("wait"), trial.send()
    worker = trial.work()
    trial.event("begin", job)
    worker.terminate()
    trial.until("the worker withdraws its schedules", lambda: b'"leave"' in trial.proxy.requests)
    trial.open_gate()
    assert trial.exit_code(worker) == 0
    assert trial.status(job)["state"] == "succeeded"
    assert b'"next"' not in trial.proxy.requests and trial.status(later)["attempts"] == 0


@case
def refused_next_jobs(trial):
    """An older sidecar does not know the field. That is no fault of the job's result."""
    trial.create()
    fault = trial.proxy.plan("refuse", "/ack", status=400)
    fault.page = json.dumps({"error": UNKNOWN_FIELD}).encode()
    jobs = [trial.send(value=number) for number in range(3)]
    trial.work()
    assert [trial.result(job) for job in jobs] == [0, 1, 2] and fault.has_struck
    assert trial.proxy.requests.count(b'"next"') <= 1, "the worker keeps asking"
