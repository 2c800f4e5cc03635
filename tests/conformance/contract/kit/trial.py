"""The queue, the proxy and the probes of one case. Cases share their scene's servers."""

import contextlib
import http.client
import json
import subprocess
from typing import NamedTuple

from harness import LIMIT_S, command, ports

from contract.kit.proxy import Proxy

ENDED = ("succeeded", "failed", "cancelled", "expired")
# The settings of a broker at which a library can create its queues.
CREATING = {"autoCreateTopicEnable": "true", "autoCreateSubscriptionGroup": "true"}


class Probe(NamedTuple):
    command: list
    variables: dict


class Trial:
    def __init__(self, stack, scene, queue, probe, limit_s=LIMIT_S):
        self.stack, self.scene, self.queue, self.probe = stack, scene, queue, probe
        self.limit_s = limit_s
        self.folder = scene.folder / queue
        self.folder.mkdir()
        self.server = scene.sidecars[0].address
        self.proxy = Proxy(ports.address(), self.server)
        stack.callback(self.proxy.close)
        self.output = self.folder / "events.log"
        self.output.touch()

    def request(self, method, path, fields=None):
        """Calls the server, past the proxy."""
        connection = http.client.HTTPConnection(self.server, timeout=LIMIT_S)
        with contextlib.closing(connection):
            body = None if fields is None else json.dumps(fields)
            connection.request(method, f"/v1/{path}", body)
            response = connection.getresponse()
            text = response.read()
        if response.status != 200:
            raise ConnectionError(f"{path}: {response.status} {text}")
        return json.loads(text)

    def create(self, queue=None, **settings):
        self.request("PUT", f"queues/{queue or self.queue}", {"retryDelayMs": 1000} | settings)

    def group(self, path, fields=None, queue=None):
        name = queue or self.queue
        method = "GET" if fields is None else "POST"
        return self.request(method, f"topics/{name}/groups/{name}/{path}", fields)

    def send(self, *steps, value=None, queue=None, **fields):
        """Sends a job as curl would, and returns its id."""
        job = {"tag": "script", "body": {"steps": steps, "value": value}} | fields
        return self.request("POST", f"topics/{queue or self.queue}/messages", job)["messageId"]

    def status(self, job, queue=None):
        return self.group(f"jobs/{job.replace('/', '%2F')}?include=message", queue=queue)

    def count(self, state):
        return self.group("counts")["counts"][state]

    def until(self, what, condition):
        return self.scene.until(what, condition, self.limit_s)

    def reaches(self, job, state, queue=None):
        """Waits until the job has this state, and returns its status."""

        def reached():
            status = self.status(job, queue)
            assert status["state"] == state or status["state"] not in ENDED, (state, status)
            return status["state"] == state and status

        return self.until(f"the job is {state}", reached)

    def result(self, job, queue=None):
        return json.loads(self.reaches(job, "succeeded", queue).get("result", "null"))

    def start(self, probe, words, variables, **streams):
        usual = {"WAYBILL_ENDPOINT": self.proxy.address, "HOME": self.folder, "no_proxy": "*"}
        merged = usual | probe.variables | variables
        options = {"cwd": self.folder, "env": {key: str(value) for key, value in merged.items()}}
        with (self.folder / "probes.log").open("a") as log:
            process = command.running(*probe.command, *words, stderr=log, **options, **streams)
            return self.stack.enter_context(process)

    def work(self, concurrency=1, queues=(), **variables):
        """Starts a worker, and returns its process."""
        words = ["work", concurrency, self.queue, *queues]
        with self.output.open("a") as output:
            return self.start(self.probe, words, variables, stdout=output)

    def exit_code(self, process):
        self.until("the probe exits", lambda: process.poll() is not None)
        return process.returncode

    def events(self, event, job=None):
        lines = map(json.loads, self.output.read_text().split("\n")[:-1])
        return [line for line in lines if line["event"] == event and job in (None, line["id"])]

    def event(self, event, job):
        return self.until(f"the probe prints {event}", lambda: self.events(event, job))[0]

    def attempts(self, job):
        return [begin["attempt"] for begin in self.events("begin", job)]

    def open_gate(self):
        """Ends the step `wait` of every job."""
        (self.folder / "open").touch()

    def caller(self, probe=None, **variables):
        streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "encoding": "utf-8"}
        return Caller(self.start(probe or self.probe, ["call", self.queue], variables, **streams))


class Caller:
    """A probe that sends jobs and asks about them."""

    def __init__(self, process):
        self.process = process

    def tell(self, action, **fields):
        print(json.dumps({"do": action} | fields), file=self.process.stdin, flush=True)

    def answer(self):
        line = self.process.stdout.readline()
        assert line, "the probe has ended without an answer"
        return json.loads(line)

    def ask(self, action, **fields):
        self.tell(action, **fields)
        return self.answer()

    def send(self, *steps, value=None, **options):
        return self.ask("send", steps=steps, value=value, options=options)
