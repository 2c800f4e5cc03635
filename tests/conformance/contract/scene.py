"""The servers, processes and jobs of one check, and how checks run side by side."""

import contextlib
import fcntl
import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import pytest
from harness import LIMIT_S, command, servers
from harness.fixtures import scratch, selected
from harness.waiting import until

# Those of examples/http.
TOPIC, GROUP = "greetings", "greeters"
WORK = (command.WAYBILL, "work", "--topic", TOPIC, "--group", GROUP)
# The two segments that each broker reserves would fill a small disk.
SEGMENT_BYTES = 8 << 20
# The checks mostly wait, so memory limits their number.
SCENES_MAX = 40


class Event(NamedTuple):
    """A line of events.log."""

    worker: str
    attempt: int
    pid: int
    at: float


class Scene:
    """A broker and a sidecar with their default times, and one job queue."""

    def __init__(self, stack, folder, interrupted, **settings):
        self.stack, self.folder, self.interrupted = stack, folder, interrupted
        self.sidecars, self.gates, self.ids = [], {}, {}
        self.group, self.has_functions = GROUP, False
        self.broker = servers.broker(folder, mappedFileSizeCommitLog=SEGMENT_BYTES, **settings)
        stack.callback(self.broker.kill)
        (folder / "events.log").touch()
        self.add_sidecar()

    def add_sidecar(self):
        folder = self.folder / f"sidecar-{len(self.sidecars)}"
        # A RocketMQ client would otherwise follow its route past a forwarder.
        sidecar = servers.sidecar(folder, self.broker.address, useEndpointPortFromRequest="true")
        self.sidecars.append(sidecar)
        self.stack.callback(sidecar.kill)
        return sidecar

    def admin(self, line):
        return command.run(command.WAYBILL, *line.split(), "--broker", self.broker.address)

    def create_group(self, options=""):
        self.admin(f"topic create {TOPIC}")
        self.admin(f"group create {GROUP} --results on {options}")

    def create_queue(self, options=""):
        """Creates a job queue instead, whose jobs call a library's function `run`."""
        self.group, self.has_functions = TOPIC, True
        self.admin(f"queue create {TOPIC}")
        if options.strip():
            self.admin(f"group update {TOPIC} {options}")

    def start(self, name, *words, **variables):
        """Starts a process in the scene's folder, with its output in NAME.log."""
        variables |= {"HOME": self.folder, "XDG_RUNTIME_DIR": self.folder, "no_proxy": "*"}
        options = {"cwd": self.folder, "env": {key: str(it) for key, it in variables.items()}}
        with (self.folder / f"{name}.log").open("a") as log:
            process = command.running(*words, stdout=log, stderr=log, **options)
            return self.stack.enter_context(process)

    @contextlib.contextmanager
    def outage(self, *nodes, end=servers.Node.kill):
        """Ends these servers, by default all, and starts them again 3 s after the block."""
        nodes = nodes or (*self.sidecars, self.broker)
        for node in nodes:
            end(node)
            node.log.rename(node.log.with_suffix(".before.log"))
        yield
        self.let_pass(3)
        for node in reversed(nodes):
            node.start()

    def call(self, path, fields=None):
        body = None if fields is None else json.dumps(fields)
        status, response = servers.fetch(self.sidecars[0].address, f"/v1/{path}", body)
        if status != 200:
            raise ConnectionError(f"{path}: {status} {response}")
        return json.loads(response)

    def send(self, name, **fields):
        job = {"tag": "run", "body": {"name": name}} if self.has_functions else {"body": name}
        sent = self.call(f"topics/{TOPIC}/messages", job | fields)
        self.ids[name] = sent["messageId"]

    def status(self, name, suffix="", fields=None):
        path = f"topics/{TOPIC}/groups/{self.group}/jobs/{self.ids[name]}"
        return self.call(path + suffix, fields)

    def cancel(self, name):
        self.status(name, "/cancel", {})

    def reaches(self, name, state="succeeded"):
        """Waits until the job has this state, and returns its status."""

        def reached():
            status = self.status(name)
            assert status["state"] in (state, "waiting", "running", "retrying"), (name, status)
            return status["state"] == state and status

        return self.until(f"{name} is {state}", reached)

    def hold(self, gate):
        self.gates[gate] = self.stack.enter_context((self.folder / f"{gate}.gate").open("w"))
        fcntl.flock(self.gates[gate], fcntl.LOCK_EX)
        (self.folder / f"{gate}.held").touch()  # Node has no flock.

    def release(self, gate):
        self.gates.pop(gate).close()
        (self.folder / f"{gate}.held").unlink()

    def events(self, event, name):
        """Returns the events of the job NAME, or of the jobs NAME-…."""
        rows = map(str.split, (self.folder / "events.log").read_text().split("\n")[:-1])
        return [
            Event(worker, int(attempt), int(pid), float(at))
            for noted, job, worker, attempt, pid, at in rows
            if noted == event and name in (job, job.partition("-")[0])
        ]

    def begin(self, name, number=1, limit_s=LIMIT_S):
        """Waits until the job has begun that often, and returns that event."""
        goal = f"start {number} of {name}"
        return self.until(goal, lambda: self.events("begin", name)[number - 1 :], limit_s)[0]

    def until(self, what, condition, limit_s=LIMIT_S):
        def look():
            assert not self.interrupted.is_set(), "the run was interrupted"
            return condition()

        return until(what, look, limit_s, every_s=0.25, ignoring=(ConnectionError,))

    def let_pass(self, seconds, unless=lambda: False):
        """Lets the programs' own timers run, to show that something does not happen."""
        end = time.monotonic() + seconds
        self.until("time passes", lambda: unless() or time.monotonic() >= end, seconds + LIMIT_S)


def marked(name, is_long):
    return pytest.param(name, marks=[pytest.mark.soak] if is_long else [])


@contextlib.contextmanager
def side_by_side(request, check, apart_s=0.5):
    """Runs `check(name, scene)` for each selected parameter `name`, and yields their futures."""
    interrupted, starting = threading.Event(), threading.Lock()

    def play(name):
        with contextlib.ExitStack() as stack:
            # Processes that all start at once would starve the running workers of their heartbeats.
            with starting:
                assert not interrupted.wait(apart_s), "the run was interrupted"
                scene = Scene(stack, parent / name, interrupted)
            return check(name, scene)

    with scratch(request) as parent, ThreadPoolExecutor(SCENES_MAX) as threads:
        try:
            yield {name: threads.submit(play, name) for name in selected(request, "name")}
        finally:
            interrupted.set()
