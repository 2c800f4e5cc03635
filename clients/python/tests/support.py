"""Servers, workers and raw calls for the tests. Their queue is `q`."""

import asyncio
import contextlib
import json
import shutil
import sys
import threading
from pathlib import Path
from urllib.parse import quote

import waybill
from forwarder import Forwarder
from harness import LIMIT_S, ROOT, command, ports, servers
from harness.waiting import until

SOURCE = ROOT / "clients/python/src"
APP = Path(__file__).with_name("app.py")


def reaches(run, state):
    until(lambda: f"{run.status()} is {state}", lambda: run.status().state == state, every_s=0.03)
    return run.status()


def children_of(pid):
    found = set()
    for status in Path("/proc").glob("[0-9]*/status"):
        with contextlib.suppress(OSError):
            if f"\nPPid:\t{pid}\n" in status.read_text():
                found.add(int(status.parent.name))
    return found


def is_alive(pid):
    try:
        return "\nState:\tZ" not in Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return False


def echo_on(queue):
    @queue.job
    def echo(job, value):
        return value

    return echo


class Site:
    def __init__(self, stack, folder, endpoint):
        self.stack, self.folder, self.endpoint = stack, folder, endpoint
        self.variables = {"WAYBILL_ENDPOINT": endpoint, "PYTHONPATH": f"{SOURCE}:{folder}"}

    def queue(self, name="q", **settings):
        return waybill.Queue(
            name, client=waybill.Client(self.endpoint, timeout=LIMIT_S), **settings
        )

    def call(self, path, fields=None):
        body = None if fields is None else json.dumps(fields)
        status, response = servers.fetch(self.endpoint, f"/v1/topics/q/{path}", body)
        if status != 200:
            raise ConnectionError(f"{path}: {status} {response}")
        return json.loads(response)

    def send(self, tag, body, **fields):
        return self.call("messages", {"tag": tag, "body": body, **fields})["messageId"]

    def job(self, id):
        return self.call(f"groups/q/jobs/{quote(id, safe='')}?include=message")

    def act(self, action, id):
        assert self.call(f"groups/q/{action}", {"id": id})["jobs"] == 1

    def counts(self):
        return self.call("groups/q/counts")["counts"]

    def set_checkpoint(self, checkpoint):
        """Gives the one ready job a checkpoint, as another worker would."""
        (job,) = self.call("groups/q/receive", {"waitMs": 20_000})["messages"]
        nack = json.dumps({"count": False, "delayMs": 600_000, "checkpoint": checkpoint})
        path = f"/v1/leases/{job['receiptHandle']}/nack"
        assert servers.fetch(self.endpoint, path, nack)[0] == 200
        self.act("retry", job["messageId"])

    def work(self, queue, concurrency=1):
        """Runs a worker on a thread, until the test ends."""
        ending = threading.Event()

        async def work():
            worker = asyncio.create_task(queue.awork(concurrency, drain_timeout=0))
            await asyncio.to_thread(ending.wait)
            if not worker.cancel():
                worker.result()
            await asyncio.wait([worker])

        thread = threading.Thread(target=asyncio.run, args=(work(),), daemon=True)
        thread.start()
        self.stack.callback(thread.join, LIMIT_S)
        self.stack.callback(ending.set)

    def start(self, *words, **options):
        process = command.running(
            sys.executable, *words, cwd=self.folder, env=self.variables, **options
        )
        return self.stack.enter_context(process)

    def command(self, line, **options):
        """Starts `python -m waybill`, which finds fleet.py."""
        shutil.copy(Path(__file__).with_name("fleet.py"), self.folder)
        return self.start("-m", "waybill", *line.split(), **options)

    def python(self, *words):
        return command.run(sys.executable, *words, cwd=self.folder, env=self.variables)

    def notes(self):
        """Returns what the jobs of app.py have noted."""
        file = self.folder / "notes"
        return file.read_text().splitlines() if file.exists() else []

    def note_of(self, event):
        """Waits for the first line that begins with this word, and returns its other words."""

        def lines():
            return [line.split()[1:] for line in self.notes() if line.split()[0] == event]

        return until(f"a job notes {event}", lines, every_s=0.03)[0]

    def noted(self, line):
        until(f"a job notes {line}", lambda: line in self.notes(), every_s=0.03)


class Cluster(Site):
    """Brokers and a sidecar that can be killed."""

    def __init__(self, stack, folder, brokers=1, **settings):
        addresses = [ports.address() for _ in range(brokers)]
        common = {"clusterBrokers": ";".join(addresses), "mappedFileSizeCommitLog": 16 << 20}
        common |= {"autoCreateTopicEnable": "true", "autoCreateSubscriptionGroup": "true"}
        self.brokers = []
        for index, address in enumerate(addresses):
            name = f"broker-{index}"
            self.brokers.append(servers.broker(folder / name, address, brokerName=name, **common))
            stack.callback(shutil.rmtree, folder / name / "data")
            stack.callback(self.brokers[-1].kill)
        self.sidecar = servers.sidecar(folder / "sidecar", ";".join(addresses), **settings)
        stack.callback(self.sidecar.kill)
        super().__init__(stack, folder, self.sidecar.address)

    def admin(self, line):
        return command.run(command.WAYBILL, *line.split(), "--cluster", self.brokers[0].address)

    def link(self):
        link = Link(ports.address(), self.endpoint)
        self.stack.callback(link.close)
        return link


class Link(Forwarder):
    """Records requests, and loses the first response that has each text of `losses`."""

    def __init__(self, address, target):
        self.requests, self.losses = [], []
        super().__init__(address, target)

    def queue(self, **settings):
        return waybill.Queue("q", client=waybill.Client(self.address, timeout=LIMIT_S), **settings)

    def count(self, text):
        return sum(text in request for request in self.requests)

    def _pump(self, source, sink, pair):
        try:
            while data := source.recv(1 << 16):
                if source is pair[0]:
                    self.requests.append(data)
                elif self.losses and self.losses[0] in data:
                    del self.losses[0]
                    break
                self.passing.wait()
                sink.sendall(data)
        except OSError:
            pass
        self._break(pair)
