"""Runs the programs of examples/clients as they are, each with a server of its own."""

import re

import environment
import pytest
from harness import LIMIT_S, ROOT, needs, servers
from harness.command import run, running, waybill
from harness.waiting import until

HERE = environment.HERE
EXAMPLES = ROOT / "examples" / "clients"
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{HERE}/java/.cache/lib/*"]
# The interpreter, the simple consumer and the worker.
LANGUAGES = {
    "python": ([environment.VENV / "bin" / "python"], "client.py", "worker.py"),
    "node": (["node"], "client.js", "worker.js"),
    "java": (JAVA, "Client.java", "Worker.java"),
}
# The job outlasts its first lease.
LEASE_S, JOB_S = 10, 13


class Rig:
    """A server with the examples' topic and group, and the log of the example that runs."""

    def __init__(self, stack, folder):
        self.stack, self.log = stack, folder / "example.log"
        self.server = stack.enter_context(servers.standalone(folder))
        # The clients' own logs go to the folder too.
        self.variables = {
            "ROCKETMQ_ENDPOINTS": self.server["endpoint"],
            "NODE_PATH": HERE / "node" / "node_modules",
            "HOME": folder,
            "JDK_JAVA_OPTIONS": f"-Duser.home={folder}",
        }
        self.admin("topic create orders")
        self.admin(f"group create billing --invisible-duration {LEASE_S}s")

    def admin(self, line):
        return waybill(*line.split(), "--broker", self.server["broker"])

    def leases(self):
        return self.admin("lease list")["leases"]

    def start(self, *words):
        with self.log.open("wb") as log:
            example = running(*words, stdout=log, stderr=log, env=self.variables)
            return self.stack.enter_context(example)


@pytest.fixture
def rig(stack, folder):
    return Rig(stack, folder)


@pytest.mark.parametrize("language", LANGUAGES)
def test_worker(rig, language):
    """The worker runs a long job once, and finishes it although it is told to stop."""
    needs.client(language)
    interpreter, _, name = LANGUAGES[language]
    worker, endpoint = rig.start(*interpreter, EXAMPLES / name), rig.server["endpoint"]
    waybill("message", "send", "--endpoint", endpoint, "--topic", "orders", f"--body={JOB_S}")
    until("the job starts", lambda: "started " in rig.log.read_text())
    worker.terminate()
    until("a renewal", lambda: any(it["renewals"] for it in rig.leases()), JOB_S, every_s=0.5)
    worker.wait(LIMIT_S)
    said = rig.log.read_text()
    assert said.count("started ") == said.count("finished ") == 1, said
    assert not rig.leases()


def test_progress(rig):
    """A job's progress reaches whoever follows it, who can stop and continue."""
    program = [environment.python(), EXAMPLES / "progress.py"]
    # This example gets only what its own text creates.
    for line in re.findall(r"(?m)^    waybill (.+)$", program[1].read_text()):
        rig.admin(line)
    worker = rig.start(*program, "work")

    def follow(*arguments):
        return re.findall(r"(?m)^job-1: (.*)$", run(*program, *arguments, env=rig.variables))

    lines = follow("submit", "job-1", "--lines", "2") + follow("follow", "job-1")
    assert lines == [*(f"step {step} of 5" for step in range(1, 6)), "done"]
    assert worker.poll() is None


@pytest.mark.parametrize("language", LANGUAGES)
def test_simple_consumer(rig, language):
    """The simple consumer receives and acknowledges its own message."""
    needs.client(language)
    interpreter, name, _ = LANGUAGES[language]
    assert "done" in run(*interpreter, EXAMPLES / name, env=rig.variables)
    assert not rig.leases()
