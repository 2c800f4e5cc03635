"""The cases of a worker whose stream is open again, perhaps at a server that has lost its data."""

import json
import re

from harness import servers

from contract.kit.cases import begin, case
from contract.kit.trial import CREATING
from contract.scene import SEGMENT_BYTES

LIMIT = 4
CODE = {"PROBE_LIMIT": LIMIT, "PROBE_CRON": "0 0 29 2 *"}
# Well before the list that a worker sends every minute.
AT_ONCE_S = 30
REFUSAL = {"code": "FORBIDDEN", "status": 403, "message": "no permission", "retryable": False}


def puts(trial, rest=""):
    return trial.proxy.requests.count(f"PUT /v1/queues/{trial.queue}{rest} HTTP/1.1".encode())


def streams(trial):
    return len(re.findall(rb"event: ?ready", trial.proxy.responses))


def starts(trial):
    return len(re.findall(rb'"start": ?true', trial.proxy.requests))


def await_limit(trial, queue):
    def has_limit():
        return trial.request("GET", f"queues/{queue}")["settings"].get("concurrencyLimit") == LIMIT

    trial.scene.until("the queue has the code's settings", has_limit, AT_ONCE_S)


def await_schedule(trial):
    path = f"queues/{trial.queue}/schedules/script"
    trial.scene.until("the server has the schedule", lambda: trial.request("GET", path), AT_ONCE_S)


def break_stream(trial):
    """Returns once the worker has sent its list again."""
    lists = puts(trial, "/schedules")
    trial.proxy.cut()
    trial.scene.until("the list is repeated", lambda: puts(trial, "/schedules") > lists, AT_ONCE_S)


@case
def emptied_server(trial):
    """A sender without settings is the first to create the queue again. The first repeat fails."""
    trial.work(**CODE)
    await_schedule(trial)
    trial.until("the stream is open", lambda: streams(trial))
    trial.proxy.refuse()
    trial.scene.admin(f"queue delete {trial.queue} --yes")
    trial.request("PUT", f"queues/{trial.queue}", {})
    fault = trial.proxy.plan("refuse", f"/queues/{trial.queue}", status=503)
    trial.proxy.listen()
    await_limit(trial, trial.queue)
    await_schedule(trial)
    assert fault.has_struck
    assert starts(trial) == 1, "an old worker would undo a deploy"


@case
def replaced_server(trial):
    """A server that stops ends its streams without an error, and the next may answer at once."""
    second = f"{trial.queue}-second"
    broker = servers.broker(trial.folder, mappedFileSizeCommitLog=SEGMENT_BYTES, **CREATING)
    trial.stack.callback(broker.kill)
    sidecar = servers.sidecar(trial.folder, broker.address)
    trial.stack.callback(sidecar.kill)
    trial.proxy.switch(sidecar.address)
    for queue in (trial.queue, second):
        trial.request("PUT", f"queues/{queue}", {})
    trial.work(1, [second], **CODE)
    trial.until("the stream is open", lambda: streams(trial))
    trial.proxy.target = trial.server
    sidecar.stop()
    await_limit(trial, trial.queue)
    await_limit(trial, second)
    await_schedule(trial)


@case
def refused_settings(trial):
    """A refusal of the repeated settings costs neither the worker nor its next job."""
    job, worker = begin(trial, "wait", **CODE)
    fault = trial.proxy.plan("refuse", f"/queues/{trial.queue}", status=403)
    fault.page = json.dumps({"error": REFUSAL}).encode()
    break_stream(trial)
    trial.open_gate()
    trial.result(job)
    assert trial.result(trial.send(value=1)) == 1
    assert fault.has_struck and worker.poll() is None and puts(trial) == 2


@case
def differing_settings(trial):
    """The repeat changes no setting that was stated first, and its warning is not logged again."""
    trial.create(concurrencyLimit=LIMIT + 1)
    trial.work(**CODE)
    trial.result(trial.send())
    log = trial.folder / "probes.log"
    assert log.read_text().count("--concurrency-limit") == 1
    break_stream(trial)
    assert puts(trial) == 2 and log.read_text().count("--concurrency-limit") == 1
    assert trial.request("GET", f"queues/{trial.queue}")["settings"]["concurrencyLimit"] > LIMIT


@case
def nothing_to_repeat(trial):
    """Neither a routine renewal nor a break in a drain repeats anything."""
    _, worker = begin(trial, "wait", **CODE)
    trial.until("the stream is renewed twice", lambda: streams(trial) >= 3)
    worker.terminate()
    trial.until("the worker withdraws its schedules", lambda: b'"leave"' in trial.proxy.requests)
    lists = puts(trial, "/schedules")
    earlier = streams(trial)
    trial.proxy.cut()
    trial.until("the stream is open again, and renewed", lambda: streams(trial) >= earlier + 2)
    trial.open_gate()
    assert trial.exit_code(worker) == 0
    assert puts(trial) == 1 and puts(trial, "/schedules") == lists
