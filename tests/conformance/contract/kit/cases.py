"""The rules of docs/libraries.md. No case knows its library. Each gets a `Trial`."""

import json
import re
import time

from harness import command, servers

HOUR_MS = 3_600_000
TRACE_ID = "0af7651916cd43dd8448eb211c80319c"
TRACE = f"00-{TRACE_ID}-b7ad6b7169203331-01"
CASES = {}


def case(function):
    CASES[function.__name__] = function
    return function


def begin(trial, *steps, value=None, **variables):
    """Returns a job that has begun, and its worker."""
    trial.create()
    job = trial.send(*steps, value=value)
    worker = trial.work(**variables)
    trial.event("begin", job)
    return job, worker


# Sending


@case
def options(trial):
    """The first send creates the queue, and each option reaches the server."""
    caller = trial.caller()
    own = {"tenant": "acme", "priority": 7, "retries": 0, "metadata": {"request": "r-ü"}}
    job = caller.send(value=17, id="a/b ü?", **own)["id"]
    assert job == "a/b ü?"
    assert caller.ask("status", id=job) == {"state": "waiting", "attempts": 0}
    delayed = caller.send(delayMs=HOUR_MS)["id"]
    assert caller.ask("status", id=delayed)["state"] == "scheduled"

    [message] = trial.group("receive", {"max": 2})["messages"]
    assert (message["messageId"], message["tag"], message["priority"]) == (job, "script", 7)
    assert json.loads(message["body"])["value"] == 17 and message["lastAttempt"]
    assert message["properties"]["tenant"] == "acme"
    assert message["properties"]["waybill-meta-request"] == "r-ü"


@case
def order_key(trial):
    trial.create(ordered=True)
    caller = trial.caller()
    first = caller.send(orderKey="cart")["id"]
    caller.send(orderKey="cart")
    [message] = trial.group("receive", {"max": 2})["messages"]
    assert (message["messageId"], message["messageGroup"]) == (first, "cart")


@case
def duplicates(trial):
    caller = trial.caller()
    assert caller.send(id="same") == caller.send(id="same") == {"id": "same"}
    assert caller.send(uniqueKey="key") == caller.send(uniqueKey="key")
    assert trial.count("waiting") == 2
    trial.send(tag="other", messageId="taken", uniqueKey="theirs")
    conflict = {"error": "rejected", "code": "KEY_CONFLICT"}
    assert caller.send(id="taken") == caller.send(uniqueKey="theirs") == conflict


@case
def lost_send(trial):
    caller = trial.caller()
    caller.send()
    assert not re.search(rb'"once": ?true', trial.proxy.requests), "a first try needs all brokers"
    kinds = ("lose response", "lose request", "refuse")
    for kind in kinds:
        fault = trial.proxy.plan(kind, "/messages")
        assert trial.status(caller.send()["id"])["state"] == "waiting" and fault.has_struck
    assert trial.count("waiting") == 1 + len(kinds), "a send was stored twice"


@case
def deleted_queue(trial):
    """A queue that is gone comes back as a job queue, and not as a plain topic."""
    caller = trial.caller()
    caller.send()
    trial.scene.admin(f"queue delete {trial.queue} --yes")
    job = caller.send()["id"]
    assert trial.request("GET", f"queues/{trial.queue}")["counts"]["waiting"] == 1
    assert trial.status(job)["state"] == "waiting"


@case
def ends(trial):
    """A caller learns each end of a job, also through a lost response."""
    trial.create()
    caller = trial.caller()

    def settle(verb, fields):
        [message] = trial.group("receive", {})["messages"]
        trial.request("POST", f"leases/{message['receiptHandle']}/{verb}", fields)

    job = trial.send()
    fault = trial.proxy.plan("lose response", "/groups/", "succeeded")
    caller.tell("result", id=job)
    settle("ack", {"result": '{"size": 3}'})
    assert caller.answer() == {"value": {"size": 3}} and fault.has_struck
    assert caller.ask("cancel", id=job) == {"cancelled": False}

    for fields, value in (({"result": "not JSON"}, "not JSON"), ({}, None)):
        job = trial.send()
        settle("ack", fields)
        answer = caller.ask("result", id=job)
        assert "error" not in answer and answer.get("value") == value

    job = trial.send()
    settle("nack", {"retry": False, "error": "no"})
    assert caller.ask("result", id=job) == {"error": "failed", "state": "failed"}

    job = trial.send()
    settle("nack", {"count": False, "delayMs": HOUR_MS})
    assert caller.ask("status", id=job)["state"] == "snoozed"
    assert caller.ask("cancel", id=job) == {"cancelled": True}
    assert caller.ask("result", id=job) == {"error": "failed", "state": "cancelled"}

    missing = {"error": "not-found"}
    assert caller.ask("result", id="nobody") == caller.ask("status", id="nobody") == missing
    # The released libraries differ here: that for Python returns False.
    assert caller.ask("cancel", id="nobody") in (missing, {"cancelled": False})


# Working


@case
def outcomes(trial):
    trial.create()
    steps = ("error", "crash", "fail", "retry-after", "snooze", "huge")
    jobs = {step: trial.send(step, retries=1) for step in steps}
    trial.work(len(steps))
    for step, message in (("error", "an error"), ("crash", "a crash")):
        assert message in trial.reaches(jobs[step], "failed")["error"]
        begins = trial.events("begin", jobs[step])
        assert [(line["attempt"], line["lastAttempt"]) for line in begins] == [(1, 0), (2, 1)]
    assert "a failure" in trial.reaches(jobs["fail"], "failed")["error"]
    trial.reaches(jobs["huge"], "failed")
    assert not trial.reaches(jobs["retry-after"], "retrying").get("snoozed")
    assert trial.reaches(jobs["snooze"], "retrying").get("snoozed"), "a snooze used an attempt"
    # The queue's own delay has passed by now, since two other jobs had their retries.
    assert trial.result(trial.send(value=1)) == 1
    for step in ("fail", "huge", "retry-after", "snooze"):
        assert trial.attempts(jobs[step]) == [1], step


@case
def bad_jobs(trial):
    """Bad arguments fail their job. An unknown function or argument is left to newer workers."""
    trial.create()
    invalid = [trial.send(body=body) for body in ({"steps": 7}, "not JSON", [1])]
    invalid.append(trial.send(body=None, bodyBase64="/w=="))
    newer = [trial.send(tag="newer"), trial.send(tag=None), trial.send(body={"steps": [], "x": 1})]
    trial.work()
    for job in invalid:
        assert trial.reaches(job, "failed")["attempts"] == 1
    for job in newer:
        assert trial.reaches(job, "retrying").get("unknownSince")
    assert trial.result(trial.send(value=1)) == 1
    assert len(trial.events("begin")) == 1


@case
def context(trial):
    """A job sees what its sender has attached, and passes its trace and its depth on."""
    trial.create()
    properties = {"waybill-meta-request": "r-17", "waybill-tick": "2027-03-28T01:00:00Z"}
    properties |= {"traceparent": TRACE, "waybill-depth": "2"}
    job = trial.send("send", value=5, tenant="acme", properties=properties)
    trial.work()
    child = trial.result(job)
    seen = trial.event("begin", job)
    assert (seen["tenant"], seen["metadata"]) == ("acme", {"request": "r-17"})
    assert seen["tickMs"] == 1_806_195_600_000
    assert trial.result(child) == 5
    message = trial.status(child)["message"]
    assert message["properties"]["waybill-depth"] == "3"
    assert TRACE_ID in message["properties"].get("traceparent", "")


@case
def checkpoints(trial):
    trial.create()
    old = trial.send("fail")
    [message] = trial.group("receive", {})["messages"]
    envelope = {"$waybill": {"unknownSince": 1}, "value": {"saved": "old"}}
    snooze = {"count": False, "delayMs": 0, "checkpoint": envelope}
    trial.request("POST", f"leases/{message['receiptHandle']}/nack", snooze)
    job = trial.send("save", "error", value=[1])
    trial.work()
    assert trial.result(old) == "old"
    assert trial.result(job) == [1] and trial.attempts(job) == [1, 2]

    job = trial.send("save", "progress", "wait", value=2)
    progress = trial.until("the job has progress", lambda: trial.status(job).get("progress"))
    assert (progress["fraction"], progress["text"]) == (0.5, "half")
    assert json.loads(trial.status(job)["checkpoint"]) == {"saved": 2}


@case
def lost_receive(trial):
    trial.create()
    fault = trial.proxy.plan("lose response", "/receive", "receiptHandle")
    job = trial.send()
    trial.work()
    assert trial.reaches(job, "succeeded")["attempts"] == 1
    assert fault.has_struck and trial.attempts(job) == [1]


@case
def lost_reports(trial):
    trial.create()
    kinds = ("lose request", "refuse", "lose response")
    calls = ("/extend", "/nack", "/ack")
    faults = [trial.proxy.plan(kind, call) for call in calls for kind in kinds]
    job = trial.send("save", "error", value="saved")
    trial.work()
    assert trial.result(job) == "saved"
    assert trial.result(trial.send(value=1)) == 1
    assert trial.attempts(job) == [1, 2] and all(fault.has_struck for fault in faults)


@case
def free_slots(trial):
    """A worker fills its slots from all its queues, and asks for no more."""
    second = f"{trial.queue}-second"
    jobs = {}
    for queue in (trial.queue, second):
        trial.create(queue)
        jobs |= {trial.send("wait", value=queue, queue=queue): queue for _ in range(2)}
    trial.work(3, [second])
    trial.until("three jobs begin", lambda: len(trial.events("begin")) >= 3)
    trial.scene.let_pass(1)
    states = sorted(trial.status(job, queue)["state"] for job, queue in jobs.items())
    assert states == ["running", "running", "running", "waiting"], "a job has no slot"
    trial.open_gate()
    for job, queue in jobs.items():
        assert trial.result(job, queue) == queue


@case
def cancelled(trial):
    job, _ = begin(trial, "wait")
    trial.group(f"jobs/{job}/cancel", {})
    assert trial.event("stopped", job)["reason"] == "cancelled"
    assert trial.result(trial.send(value=1)) == 1


@case
def stop_overtakes(trial):
    """The stop arrives before its job, and must still free the only slot."""
    trial.create()
    fault = trial.proxy.plan("delay", "/receive", "receiptHandle")
    job = trial.send("wait")
    trial.work()
    trial.until("the job is on its way", lambda: fault.has_struck)
    trial.group(f"jobs/{job}/cancel", {})
    trial.until("the stop has passed", lambda: b"cancelled" in trial.proxy.responses)
    fault.release.set()
    assert trial.result(trial.send(value=1)) == 1


@case
def timed_out(trial):
    trial.create(jobTimeoutMs=10_000, retries=0)
    job = trial.send("wait")
    trial.work()
    assert trial.event("stopped", job)["reason"] == "timeout"
    trial.reaches(job, "failed")


@case
def drains(trial):
    job, worker = begin(trial, "wait")
    worker.terminate()
    trial.scene.let_pass(3)
    later = trial.send()
    assert worker.poll() is None and not trial.events("stopped"), "the job was not finished"
    trial.open_gate()
    assert trial.exit_code(worker) == 0
    assert trial.status(job)["state"] == "succeeded"
    assert trial.status(later)["state"] == "waiting" and not trial.attempts(later)


@case
def idle_exit(trial):
    """A job that meets the last receive of a worker returns without using an attempt."""
    job, worker = begin(trial)
    trial.result(job)
    fault = trial.proxy.plan("delay", "/receive", "receiptHandle")
    job = trial.send()
    trial.until("the job is on its way", lambda: fault.has_struck)
    worker.terminate()
    assert trial.exit_code(worker) == 0
    [message] = trial.until("the job returns", lambda: trial.group("receive", {})["messages"])
    assert message["deliveryAttempt"] == 1, "the session was not closed"


@case
def killed(trial):
    job, worker = begin(trial, "save", "wait", value="saved", WAYBILL_ENDPOINT=trial.server)
    trial.until("the job has saved", lambda: trial.status(job).get("checkpoint"))
    worker.kill()
    trial.work()
    assert trial.result(job) == "saved" and len(trial.attempts(job)) == 2


@case
def keeps_its_job(trial):
    """A job outlasts broken connections, and then its worker's next stream too."""
    job, _ = begin(trial, "wait")
    trial.proxy.cut()
    # A stream with a job ends after 13 s, and the server then waits for up to 7 s.
    end = time.monotonic() + 21
    while time.monotonic() < end:
        assert not trial.group("receive", {"waitMs": 1000})["messages"], "the job has moved"
    trial.open_gate()
    assert trial.reaches(job, "succeeded")["attempts"] == 1 and trial.attempts(job) == [1]


@case
def server_away(trial):
    """A worker may start before its server, and a job may end while that is away."""
    trial.create()
    job = trial.send("wait", "save")
    trial.proxy.refuse()
    worker = trial.work()
    trial.scene.let_pass(3)
    trial.proxy.listen()
    trial.event("begin", job)
    trial.proxy.refuse()
    trial.open_gate()
    trial.scene.let_pass(1)
    trial.proxy.listen()
    trial.result(job)
    assert trial.result(trial.send(value=1)) == 1 and worker.poll() is None


@case
def foreign_responses(trial):
    """After one successful call, a proxy's own response is an outage, except for 413."""
    trial.create()
    caller = trial.caller()
    trial.proxy.plan("refuse", "/queues/", status=404)
    assert caller.send().get("error") == "rejected", "a wrong endpoint was not reported"
    job = caller.send()["id"]
    fault = trial.proxy.plan("refuse", "/groups/", status=404)
    assert caller.ask("status", id=job).get("state") and fault.has_struck, "a page ended a call"
    trial.proxy.plan("refuse", "/messages", status=413)
    assert caller.send().get("error") == "rejected", "a send that is too large was repeated"

    calls = ("/messages", "/sessions", "/receive", "/extend", "/nack", "/ack")
    faults = [trial.proxy.plan("refuse", call, status=it) for call in calls for it in (404, 403)]
    sent = caller.send("save", "error", value="saved")
    assert "id" in sent, "a page ended a send"
    worker = trial.work()
    assert trial.result(sent["id"]) == "saved" and trial.attempts(sent["id"]) == [1, 2]
    assert worker.poll() is None and all(fault.has_struck for fault in faults)


@case
def users_and_tls(trial):
    """The variables give a sender and a worker their user, their namespace and an authority."""
    certificate, key, users = (trial.folder / name for name in ("tls.crt", "tls.key", "users.yaml"))
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test"
    request += " -addext subjectAltName=IP:127.0.0.1"
    command.run(*request.split(), "-keyout", key, "-out", certificate)
    name = f"shop%{trial.queue}"
    permissions = [{"topic": name, "actions": ["PUB", "SUB"]}, {"group": name}]
    user = {"accessKey": "shop", "secretKey": "secret", "permissions": permissions}
    users.write_text(json.dumps({"users": [user]}))
    settings = {"authenticationEnabled": "true", "authorizationEnabled": "true"}
    settings |= {"tlsCertPath": certificate, "tlsKeyPath": key, "usersFilePath": users}
    sidecar = servers.sidecar(trial.folder, trial.scene.broker.address, **settings)
    trial.stack.callback(sidecar.kill)
    trial.proxy.switch(sidecar.address)
    variables = {"WAYBILL_ACCESS_KEY": "shop", "WAYBILL_SECRET_KEY": "secret"}
    variables |= {"WAYBILL_TLS_CA": certificate, "WAYBILL_NAMESPACE": "shop"}

    trial.work(**variables)
    caller = trial.caller(**variables)
    assert caller.ask("result", id=caller.send(value=1)["id"]) == {"value": 1}
    assert b"HTTP/1.1" not in trial.proxy.responses, "a call was not encrypted"
    stranger = variables | {"WAYBILL_NAMESPACE": "other"}
    assert trial.caller(**stranger).send() == {"error": "rejected", "code": "FORBIDDEN"}
    assert trial.exit_code(trial.work(**stranger)) != 0


# Output and schedules


def shown(answer):
    """Returns a probe's parts as one text, with a mark for each attempt and each gap."""
    parts = answer["parts"]
    return "".join(f"[{n}]" * first + "…" * gap + text for n, first, gap, text in parts)


@case
def output(trial):
    """Text arrives while its job runs, once despite a lost response, and before the outcome."""
    trial.create(retries=1)
    fault = trial.proxy.plan("lose response", "/leases/")
    job = trial.send("write", "wait", "write", "write", "error", value="ü😀\n")
    follower = trial.caller()
    follower.tell("output", id=job)
    trial.work()
    trial.until("the text is stored", lambda: trial.group(f"jobs/{job}/output")["parts"])
    trial.until("the response is lost", lambda: fault.has_struck)
    trial.open_gate()
    expected = "".join(f"[{attempt}]" + 3 * "ü😀\n" for attempt in (1, 2))
    assert shown(follower.answer()) == expected
    assert shown(follower.ask("output", id=job)) == expected
    assert follower.ask("output", id="none") == {"error": "not-found"}


@case
def endless_output(trial):
    """Long text keeps its start and its end. It does not cost the job."""
    trial.create()
    text = "x😀" * 100_000
    job = trial.send(*["write"] * 13, "wait", value=text)
    trial.work()
    trial.until("the limit is reached", lambda: b"OUTPUT_FULL" in trial.proxy.responses)
    trial.open_gate()
    assert trial.reaches(job, "succeeded")["attempts"] == 1
    whole = (13 * text).encode()
    start = whole[: 4 << 20].decode(errors="ignore")
    tail = whole[-(64 << 10) :].decode(errors="ignore")
    # The gap is told twice if a page ends in it.
    found = shown(trial.caller().ask("output", id=job)).replace("……", "…")
    is_cut_at_limit = found == f"[1]{start}…{tail}"
    assert is_cut_at_limit


@case
def last_words(trial):
    """An outcome waits for its job's text as long as it takes, and the next job need not."""
    trial.create()
    fault = trial.proxy.plan("delay", "/output")
    job = trial.send("write", value="last")
    trial.work()
    trial.until("the text is on its way", lambda: fault.has_struck)
    until = time.monotonic() + 5.5
    assert trial.result(trial.send(value="next")) == "next"
    time.sleep(max(until - time.monotonic(), 0))
    assert trial.group(f"jobs/{job}")["state"] == "running"
    fault.release.set()
    assert trial.result(job) == "last"


@case
def schedules(trial):
    trial.create()
    trial.work(PROBE_CRON="0 0 29 2 *")
    path = f"queues/{trial.queue}/schedules/script"
    schedule = trial.until("the server has the schedule", lambda: trial.request("GET", path))
    assert (schedule["cron"], schedule["owner"]) == ("0 0 29 2 *", "code")
    assert trial.result(trial.request("POST", f"{path}/run", {})["messageId"]) == "tick"
    assert trial.exit_code(trial.work(PROBE_CRON="not cron")) != 0
