"""Runs the simulation's mixes with real programs, `waybill work` and the Python client."""

import json
import signal
import time
from pathlib import Path

import environment
import pytest
from harness.command import run, running
from harness.waiting import until
from house import BRISK, House
from servers import BIN

HERE = Path(__file__).resolve().parent
JOBS_S = 400


class Run:
    """The processes of one seed."""

    def __init__(self, seed: int, house: House) -> None:
        self.house = house
        self.history = house.folder / "history.log"
        self.history.touch()
        self.environment = {"HOME": str(house.folder)}
        self.client = [environment.python(), HERE / "client.py", self.history]
        self.sim = [BIN / "waybill-sim", "--mixes", "--seed", seed]
        self.mix: dict[str, list[dict[str, str]]] = {}
        for word, *pairs in map(str.split, self.call(*self.sim, "--print").splitlines()):
            self.mix.setdefault(word, []).append(dict(pair.split("=") for pair in pairs))
        servers = self.mix["servers"][0]
        house.add_brokers(int(servers["brokers"]) - 1)
        self.brokers = list(house.programs)
        self.sidecars = [house.sidecar(f"sidecar-{n}") for n in range(int(servers["sidecars"]))]

    def call(self, *command: object, text: str = "") -> str:
        return run(*command, input=text, env=self.environment)

    def note(self, event: str) -> None:
        with self.history.open("a") as history:
            history.write(f"{time.time_ns() // 1_000_000} {event} 0 0\n")

    def create(self) -> None:
        group = [f"--{name}={value}" for name, value in self.mix["group"][0].items()]
        if self.mix["topic"][0]["type"] == "Fifo":
            group.append("--orderly")
        commands = [["group", "create", "workers", *group]]
        for topic in self.mix["topic"]:
            options = ["--type", topic["type"].lower(), "--queues", topic["queues"]]
            commands.append(["topic", "create", topic["name"], *options])
        for broker in self.house.admin.brokers:
            for command in commands:
                self.call(BIN / "waybill", *command, "--broker", broker)

    def start_worker(self, number: int, topics: str, threads: str) -> None:
        endpoint = self.sidecars[number % len(self.sidecars)].endpoint
        # A history would not show the jobs that `auto` puts into the Python client's buffer.
        has_slots = "slots" in self.mix["group"][0]
        command: list[object]
        # The Python client does not repeat an ack that a dead sidecar has missed.
        if number == 1 and has_slots and "Sidecar" not in self.mix["fault"][0]["kind"]:
            command = [*self.client, endpoint]
            command += [number, topics, threads]
        else:
            command = [BIN / "waybill", "work", "--endpoint", endpoint]
            command += [f"--topic={topic}" for topic in topics.split(",")]
            command += ["--group", "workers", "--concurrency", threads]
            command += ["--", HERE / "job.sh", self.history, number]
        log = self.house.folder / f"worker-{number}.log"
        with log.open("w") as out:
            worker = running(*command, stdout=out, stderr=out, env=self.environment)
            self.house.stack.enter_context(worker)
        until("a worker starts", lambda: "waiting for jobs" in log.read_text())

    def change_limits(self) -> None:
        if "change" not in self.mix:
            return
        options = [f"--{it['option']}={it['value'] or 'default'}" for it in self.mix["change"]]
        self.note("change")
        for broker in self.house.admin.brokers:
            self.call(BIN / "waybill", "group", "update", "workers", *options, "--broker", broker)
        self.note("changed")

    def inject_fault(self, kind: str, victim: str, pause_ms: str) -> None:
        if kind == "None":
            return
        self.note("fault")
        if kind == "Silence":
            process = self.brokers[int(victim)].server.process
            process.send_signal(signal.SIGSTOP)
            time.sleep(int(pause_ms) / 1000)
            process.send_signal(signal.SIGCONT)
        else:
            for program in self.sidecars[-1:] if kind == "Sidecar" else self.brokers:
                program.kill()
                # A sidecar is ready only once it has reached a broker.
                if kind == "BrokersAndSidecar" and len(self.brokers) > 1:
                    self.sidecars[-1].kill()
                    self.sidecars[-1].start()
                time.sleep(int(pause_ms) / 1000)
                program.start()
                time.sleep(3)
        self.note("healed")

    def is_done(self) -> bool:
        events = map(str.split, self.history.read_text().splitlines())
        return len({job for _, event, job, _ in events if event == "done"}) == len(self.mix["job"])

    def check(self) -> None:
        self.create()
        for number, worker in enumerate(self.mix["worker"]):
            self.start_worker(number, **worker)
        producer = [*self.client, self.sidecars[0].endpoint]
        self.call(*producer, text=json.dumps(self.mix))
        self.change_limits()
        self.inject_fault(**self.mix["fault"][0])
        until("all jobs end", self.is_done, JOBS_S, every_s=0.5)
        self.call(*self.sim, "--judge", self.history)


def pytest_generate_tests(metafunc):
    metafunc.parametrize("seed", metafunc.config.option.seeds or range(20), ids="seed-{:02}".format)


@pytest.mark.soak
def test_mix(seed, folder):
    with House(folder / "run", sidecar=BRISK) as house:
        Run(seed, house).check()
