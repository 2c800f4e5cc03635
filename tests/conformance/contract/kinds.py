"""The kinds of worker. A new kind is a class with a `column` and `commands`, listed in KINDS."""

import itertools
import sys
from pathlib import Path

import environment
from forwarder import Forwarder
from harness import ROOT, command, nginx, ports

from contract.scene import TOPIC, WORK

WORKERS = Path(__file__).with_name("workers")
# Without `site`, the interpreter starts in half the time.
PYTHON = (sys.executable, "-S")


class Worker:
    """The processes of one worker, which runs workers/job.py for each job."""

    column = ""  # in the table
    sidecars = 1
    group_options = ""
    is_library = False
    has_children = False

    def __init__(self, scene, name, endpoint, concurrency=1):
        self.scene, self.name, self.endpoint, self.concurrency = scene, name, endpoint, concurrency
        self.processes = [self.start(words) for words in self.commands()]

    def commands(self):
        """Returns the command of each process. The first one receives the jobs."""
        raise NotImplementedError

    @classmethod
    def route(cls, scene, sidecars):
        """Returns the address at which one worker reaches these sidecars."""
        return sidecars[0].address

    def start(self, words):
        variables = {"WORKER_NAME": self.name, "CONCURRENCY": self.concurrency}
        return self.scene.start(self.name, *words, **variables, **self.variables())

    def variables(self):
        return {"ROCKETMQ_ENDPOINTS": self.endpoint, "PYTHONPATH": ROOT / "examples/http"}

    def signal_all(self, number):
        for process in self.processes:
            command.signal_all(process, number)

    def revive(self):
        """Replaces each process that has died, as a kubelet does with a container."""
        for index, process in enumerate(self.processes):
            if process.poll() is not None:
                command.kill(process)
                self.processes[index] = self.start(process.args)


class Library(Worker):
    column = "Library"
    is_library = True

    def variables(self):
        return {"WAYBILL_ENDPOINT": self.endpoint, "PYTHONPATH": ROOT / "clients/python/src"}


class Python(Library):
    def commands(self):
        return [[sys.executable, WORKERS / "library.py"]]


class PythonProcesses(Library):
    has_children = True

    def commands(self):
        return [[sys.executable, "-m", "waybill", "library", "--processes", self.concurrency]]

    def variables(self):
        usual = super().variables()
        return usual | {"PYTHONPATH": f"{usual['PYTHONPATH']}:{WORKERS}"}


class TypeScript(Library):
    def commands(self):
        return [["node", WORKERS / "library.mjs"]]


class TypeScriptProcesses(Library):
    has_children = True

    def commands(self):
        return [["node", WORKERS / "library.mjs", "processes"]]


class CeleryPrefork(Library):
    column, pool = "Celery", "prefork"

    def commands(self):
        # The pool `solo` has no second slot.
        pool = "threads" if self.pool == "solo" and self.concurrency > 1 else self.pool
        return [[sys.executable, "-m", "celery", "-A", "celery_tasks", "worker", "-P", pool]]

    def variables(self):
        usual = super().variables()
        pod = {"WAYBILL_QUEUE": TOPIC, "WAYBILL_CONCURRENCY": self.concurrency}
        own = {"PYTHONPATH": f"{usual['PYTHONPATH']}:{WORKERS}", "CELERY_BROKER_URL": "waybill://"}
        return usual | pod | own


class CelerySolo(CeleryPrefork):
    pool = "solo"


class CeleryThreads(CeleryPrefork):
    pool = "threads"


class CeleryGevent(CeleryPrefork):
    pool = "gevent"


class Program(Worker):
    column = "Program"

    def work(self, *words):
        return [*WORK, "--endpoint", self.endpoint, "--concurrency", self.concurrency, *words]

    def commands(self):
        return [self.work("--", *PYTHON, WORKERS / "program.py")]


class Handler(Program):
    column = "Handler"

    def commands(self):
        port = ports.port()
        server = [*PYTHON, WORKERS / "handler.py", port]
        return [self.work("--url", f"http://127.0.0.1:{port}/"), server]


class Session(Worker):
    column = "Session"

    def commands(self):
        return [[*PYTHON, WORKERS / "example.py", "session_worker"]]


class Balancer(Forwarder):
    """Takes its targets in turn. The examples make one request on each connection."""

    @property
    def target(self):
        return next(self.targets)

    @target.setter
    def target(self, addresses):
        self.targets = itertools.cycle(addresses)


class Balanced(Session):
    """A session whose every request reaches another sidecar than the last."""

    sidecars = 2

    @classmethod
    def route(cls, scene, sidecars):
        balancer = Balancer(ports.address(), [sidecar.address for sidecar in sidecars])
        scene.stack.callback(balancer.close)
        return balancer.address


class Nginx(Session):
    """A session behind nginx with its defaults."""

    @classmethod
    def route(cls, scene, sidecars):
        port, target = ports.port(), sidecars[0].address
        block = f"listen 127.0.0.1:{port}; location / {{ proxy_pass http://{target}; }}"
        scene.start("nginx", *nginx.command(scene.folder / str(port), f"server {{ {block} }}"))
        return f"127.0.0.1:{port}"


class Polling(Worker):
    column = "Polling"

    def commands(self):
        return [[*PYTHON, WORKERS / "example.py", "worker"]]


class Push(Worker):
    column = "Push consumer"
    group_options = "--slots {concurrency} --delivery-token on"

    def commands(self):
        return [[environment.python(), WORKERS / "push.py"]]


CELERY = (CeleryPrefork, CelerySolo, CeleryThreads, CeleryGevent)
LIBRARIES = (Python, PythonProcesses, TypeScript, TypeScriptProcesses)
KINDS = (*LIBRARIES, *CELERY, Program, Handler, Session, Balanced, Nginx, Polling, Push)
