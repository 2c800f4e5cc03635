"""The sidecar and the worker as the operator injects them. The checks play the kubelet."""

import json
import os
import socket
import sys
from pathlib import Path

import pytest
import remoting
from harness import LIMIT_S, command, installs, ports, servers
from harness.command import WAYBILL
from harness.waiting import until

BROKER = "main-broker-0"
ROOT = Path(__file__).resolve().parents[2]
WORKERS = ROOT / "tests/kubernetes/scenarios/pools/workers"
JOB = "import json, sys, pool_job; pool_job.work(**json.load(sys.stdin), attempt=1)"
COMMANDS = {
    "command": [WAYBILL, "work", "--", sys.executable, "-c", JOB],
    "python": [sys.executable, WORKERS / "pool_worker.py"],
    "celery": [sys.executable, "-m", "celery", "--app=pool_tasks", "worker", "--concurrency=1"],
}
PATHS = {"PYTHONPATH": f"{WORKERS}:{ROOT}/clients/python/src"}
APPLICATION = """
import os, pathlib, time, flask
app = flask.Flask(__name__)

@app.get("/ready")
def ready():
    return "", 503 if os.path.exists("loading") else 200

@app.post("/job")
def job():
    pathlib.Path("begun").touch()
    while not os.path.exists("finish"):
        time.sleep(0.05)
    return ""
"""


class Pod:
    def __init__(self, stack, folder):
        self.stack, self.folder, self.log = stack, folder, folder / "pod.log"
        self.broker = servers.broker(folder, brokerName=BROKER)
        stack.callback(self.broker.kill)
        settings = {"shutdownPolicy": "release", "grpcShutdownTimeSeconds": 1}
        settings["remotingListenPort"] = self.remoting_port = ports.port()
        self.sidecar = servers.sidecar(folder, self.broker.address, **settings)
        stack.callback(self.sidecar.kill)
        command.waybill("queue", "create", "renders", "--broker", self.broker.address)
        self.port = ports.port()
        self.variables = {"WAYBILL_ENDPOINT": self.sidecar.address, "WAYBILL_QUEUE": "renders"}

    def start(self, *words, **variables):
        with self.log.open("a") as log:
            options = {"cwd": self.folder, "env": self.variables | variables, "stderr": log}
            return self.stack.enter_context(command.running(*words, **options))

    def serve(self):
        (self.folder / "app.py").write_text(APPLICATION)
        words = ["-m", "flask", "run", "--host", "127.0.0.1", "--port", self.port]
        self.start(sys.executable, *words, PYTHONPATH=str(installs.pip("flask==3.1.3")))

    def inject(self, path, has_probe=True, is_strict=False, **facts):
        """Returns a worker and its port."""
        port, probes = ports.port(), [{"port": self.port, "path": "/ready"}] * has_probe
        facts |= {"ip": "127.0.0.1", "listen": f"127.0.0.1:{port}", "probes": probes}
        text, url = json.dumps(facts | {"isStrict": is_strict}), f"http://127.0.0.1:{self.port}"
        return self.start(WAYBILL, "work", "--url", url + path, WAYBILL_WORKER_POD=text), port

    def send(self, key):
        words = ["job", "send", "--queue", "renders", "--key", key, "--body", key]
        command.run(WAYBILL, *words, env=self.variables)

    def succeeds_at_once(self, key):
        path = f"/v1/topics/renders/groups/renders/keys/{key}?waitMs=30000"
        job = json.loads(servers.fetch(self.sidecar.address, path)[1])
        assert (job["state"], job["attempts"]) == ("succeeded", 1), job

    def begin(self, key):
        """Sends a job of `pool_job`, which runs until a file has its name."""
        job = {"tag": "work", "keys": [key], "body": {"name": key, "seconds": 600}}
        servers.fetch(self.sidecar.address, "/v1/topics/renders/messages", json.dumps(job))
        until("the job begins", (self.folder / "events").exists)

    def run_sidecar_hook(self):
        variables = {"WAYBILL_DRAIN_SOCKET": os.environ["WAYBILL_DRAIN_SOCKET"]}
        command.run(WAYBILL.with_name("waybill-sidecar"), "--stop-deliveries", env=variables)

    def logs(self, text):
        until(text, lambda: text in self.log.read_text())


def probe(port, program=WAYBILL):
    return command.attempt(program, "--version", f"--probe={port}")


def fails_with(port, text):
    until(text, lambda: text in probe(port).stderr)
    assert probe(port).returncode == 1


@pytest.fixture
def pod(stack, folder, monkeypatch):
    monkeypatch.setenv("WAYBILL_PROXY_SERVICE", "127.0.0.1")
    monkeypatch.setenv("WAYBILL_DRAIN_SOCKET", f"waybill-test-{os.urandom(8).hex()}")
    monkeypatch.setenv("WAYBILL_ANNOUNCE_DELETION", "true")
    return Pod(stack, folder)


def test_a_job_waits_for_the_application_and_the_hook_for_the_job(pod, folder):
    (folder / "loading").touch()
    pod.send("intro")
    worker, port = pod.inject("/job", is_strict=True, readinessFile="relayed")
    fails_with(port, f"cannot connect to the handler at 127.0.0.1:{pod.port}")
    pod.serve()
    fails_with(port, "/ready answers 503")
    (folder / "loading").unlink()
    fails_with(port, "the operator has not relayed")
    (folder / "relayed").write_text("starting")
    fails_with(port, "probe has not passed")
    assert not (folder / "begun").exists()
    (folder / "relayed").write_text("ready after 0 restarts")
    until("the job begins", (folder / "begun").exists)
    assert probe(port).returncode == 0

    with socket.create_connection(("127.0.0.1", port), LIMIT_S) as hook:
        hook.sendall(b"GET /drained HTTP/1.1\r\nHost: pod\r\n\r\n")
        worker.terminate()
        pod.logs("draining")
        hook.settimeout(0.3)
        with pytest.raises(TimeoutError):
            hook.recv(1)
        hook.settimeout(LIMIT_S)
        (folder / "finish").touch()
        assert hook.recv(100).startswith(b"HTTP/1.1 200")
    assert worker.wait(LIMIT_S) == 0
    pod.succeeds_at_once("intro")


def test_the_hook_waits_until_a_starting_application_can_handle_its_signal(pod):
    installs.pip("flask==3.1.3")
    worker, port = pod.inject("/job", is_strict=True)
    fails_with(port, "cannot connect to the handler")
    worker.terminate()
    with socket.create_connection(("127.0.0.1", port), LIMIT_S) as hook:
        hook.sendall(b"GET /drained HTTP/1.1\r\nHost: pod\r\n\r\n")
        pod.logs("draining")
        hook.settimeout(0.5)
        with pytest.raises(TimeoutError):
            hook.recv(1)
        hook.settimeout(LIMIT_S)
        pod.serve()
        assert hook.recv(100).startswith(b"HTTP/1.1 200")


def test_a_pod_is_ready_once_its_worker_has_connected_and_stays_so_in_an_outage(pod):
    def ask():
        port = pod.sidecar.admin.rpartition(":")[2]
        return command.attempt(WAYBILL, "--version", f"--probe={port}", "--worker")

    pod.send("intro")
    assert (ask().returncode, ask().stderr.strip()) == (1, "no worker has connected yet")
    assert servers.fetch(pod.sidecar.admin, "/healthz")[0] == 200
    worker = pod.start(*COMMANDS["python"], **PATHS)
    until("the probe passes", lambda: ask().returncode == 0)
    pod.broker.kill()
    worker.kill()
    worker.wait(LIMIT_S)
    assert servers.fetch(pod.sidecar.admin, "/healthz?worker=connected")[0] == 200


def test_a_worker_that_starts_in_a_deleted_pod_exits_without_a_signal(pod):
    pod.run_sidecar_hook()
    assert pod.start(*COMMANDS["python"], **PATHS).wait(LIMIT_S) == 0


@pytest.mark.soak
@pytest.mark.parametrize("kind", COMMANDS)
def test_the_workers_of_a_deleted_pod_finish_their_jobs_and_exit(pod, folder, kind):
    busy = pod.start(*COMMANDS[kind], **PATHS)
    pod.begin("intro")
    pod.run_sidecar_hook()
    assert pod.start(*COMMANDS[kind], **PATHS).wait(LIMIT_S) == 0
    assert busy.poll() is None
    (folder / "intro").touch()
    assert busy.wait(LIMIT_S) == 0
    pod.succeeds_at_once("intro")


@pytest.mark.soak
def test_the_timeout_of_gunicorn_is_explained(pod):
    options = [f"--bind=127.0.0.1:{pod.port}", "--timeout=5", "--no-control-socket"]
    pod.start(sys.executable, "-m", "gunicorn", *options, "pool_job", **PATHS)
    pod.inject("/", has_probe=False)
    pod.begin("intro")
    path = "/v1/topics/renders/groups/renders/keys/intro"
    until(
        "its error advises", lambda: b"--timeout 0" in servers.fetch(pod.sidecar.address, path)[1]
    )


def test_a_wrong_path_is_found_without_a_job(pod):
    pod.serve()
    fails_with(pod.inject("/jobs")[1], "OPTIONS /jobs answers 404")
    fails_with(pod.inject("/jobs", has_probe=False, is_strict=True)[1], "set handler.readyPath")
    fails_with(pod.inject("/ready", is_strict=True)[1], "does not allow POST")
    _, port = pod.inject("/jobs", has_probe=False)
    until("a worker of annotations starts without proof", lambda: probe(port).returncode == 0)


def test_a_restart_of_the_sidecar_alone_releases_nothing(pod, folder):
    pod.send("one")
    pod.send("two")
    (begun := folder / "begun").touch()
    job = "echo $WAYBILL_ATTEMPT >> begun; until [ -e finish ]; do sleep 0.05; done"
    pod.start(WAYBILL, "work", "--", "sh", "-c", job, WAYBILL_CONCURRENCY="2")
    until("both jobs begin", lambda: begun.read_text() == "1\n1\n")
    own = (pod.sidecar.admin.split(":")[1], WAYBILL.with_name("waybill-sidecar"))
    assert probe(*own).returncode == 0
    pod.sidecar.stop()
    assert probe(*own).returncode == 1
    assert "returned: 0, left: 2" in (folder / "waybill-sidecar.log").read_text()
    pod.sidecar.start()
    (folder / "finish").touch()
    pod.succeeds_at_once("one")
    pod.succeeds_at_once("two")
    assert begun.read_text() == "1\n1\n"


def test_a_restart_of_the_sidecar_releases_no_job_of_a_remoting_consumer(pod, folder):
    pod.send("one")
    pop = {"consumerGroup": "renders", "topic": "renders", "queueId": -1, "maxMsgNums": 1}
    pop |= {"invisibleTime": 600_000, "pollTime": 0, "bornTime": 0, "initMode": 0, "bname": BROKER}
    with remoting.Connection("127.0.0.1", pod.remoting_port, LIMIT_S) as consumer:
        until("it has the job", lambda: consumer.request(remoting.POP_MESSAGE, pop).body)
        pod.sidecar.stop()
    assert "returned: 0, left: 1" in (folder / "waybill-sidecar.log").read_text()


def test_a_worker_with_a_topic_has_the_concurrency_of_its_pod(pod):
    words = ["work", "--topic=renders", "--group=renders", "--log-format=json", "--", "true"]
    pod.start(WAYBILL, *words, WAYBILL_CONCURRENCY="7")
    pod.logs('"concurrency":7')


def test_a_pause_that_the_operator_may_end_says_so(pod):
    command.waybill("group", "create", "billing", "--broker", pod.broker.address)
    for group, may_end in (("billing", True), ("renders", False)):
        done = command.attempt(WAYBILL, "group", "pause", group, "--broker", pod.broker.address)
        assert (done.returncode, "spec.paused" in done.stderr) == (0, may_end), done


@pytest.mark.soak
def test_a_worker_of_annotations_begins_without_the_operator(pod):
    pod.serve()
    _, port = pod.inject("/job", readinessFile="relayed")
    until("the worker has started", lambda: probe(port).returncode == 0, 30 + LIMIT_S)


@pytest.mark.soak
def test_a_restart_of_the_application_alone_is_not_held_up_and_gets_no_job(pod, folder):
    pod.serve()
    (folder / "finish").touch()
    _, port = pod.inject("/job")
    until("the worker has started", lambda: probe(port).returncode == 0)
    assert servers.fetch(f"127.0.0.1:{port}", "/drained")[0] == 200
    (folder / "loading").touch()
    pod.send("intro")
    pod.logs("a job did not reach the handler")
    assert not (folder / "begun").exists()
    (folder / "loading").unlink()
    pod.succeeds_at_once("intro")
