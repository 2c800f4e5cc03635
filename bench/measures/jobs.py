"""How work reaches free workers, beside NATS JetStream's pull consumers."""

import concurrent.futures
import contextlib
import dataclasses
import json
import pathlib
import subprocess
import tempfile
import time
from collections.abc import Iterator
from typing import Any

from measures import limit
from rig import load, paths
from rig.cluster import cluster
from rig.rows import Bar, Row

import clients

Report = dict[str, Any]
# The threads of a default push consumer, and the consumers that share a backlog.
THREADS, CONSUMERS = 20, 4


def figure(name: str, unit: str, ours: float, theirs: float | None, bar: Bar | None = None) -> Row:
    """Returns the row of a single measurement."""
    return Row(name, unit, [ours], None if theirs is None else [theirs], bar)


@dataclasses.dataclass(frozen=True)
class Setting:
    """What every measurement needs to know."""

    scale: float
    flush: str
    languages: list[str]
    has_nats: bool

    def count(self, full: int, least: int = 1) -> int:
        """Scales a number or a time in seconds."""
        return max(least, round(full * self.scale))

    def nats(self, *options: str | int) -> Report:
        """Runs `nats jobs` on a new server. Without NATS, the report is empty."""
        if not self.has_nats:
            return {}
        with limit.nats(self.flush) as server:
            report: Report = limit.load_nats(server, "jobs", *options)
            return report


def waybill(*arguments: str | int) -> Report:
    """Runs a command and returns its output."""
    command = [str(word) for word in (paths.RELEASE / "waybill", *arguments, "--output=json")]
    report: Report = json.loads(subprocess.check_output(command, stderr=subprocess.DEVNULL))
    return report


def jobs(server: Any, seconds: int, workers: int, *options: str | int, size: int = 100) -> Report:
    """Runs `waybill bench jobs` on the topic `jobs`."""
    common = ["--topic", "jobs", "--in-flight", max(64, workers)]
    report = load.run(server, "jobs", seconds, *common, *options, connections=workers, size=size)
    flawless: Report = limit.flawless(report)
    return flawless


def ideal_seconds(count: int, job_s: float, late_s: float) -> float:
    """Returns the time that the jobs take if no thread ever waits."""
    starts = [0.0] * THREADS + [late_s] * THREADS * (CONSUMERS - 1)
    ends = sorted(start + job_s * turn for start in starts for turn in range(1, count + 1))
    return ends[count - 1]


def batch(setting: Setting) -> tuple[int, int]:
    """Returns the number of jobs in the shared backlog, and the seconds of each."""
    return setting.count(400, 100), setting.count(10, 2)


def share_backlog(server: Any, language: str, count: int, job_s: int) -> float:
    """Returns the seconds from the first job of a published client to the end of the last."""
    late_s, client = job_s / 2, clients.CLIENTS[language]
    client.install()
    push = {"name": "worker", "group": load.GROUP, "topic": "jobs", "filter": "*"}
    work = {"fail_attempts": 0, "threads": THREADS, "work_s": job_s}
    with contextlib.ExitStack() as stack:
        server.create("jobs", load.GROUP)
        send = ["bench", "send", "--endpoint", server.endpoint, "--topic=jobs", "--warmup=0ms"]
        # It sends one more before it measures.
        waybill(*send, "--count", count - 1)
        logs = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="waybill-")))
        agents = [clients.Agent(client, server.endpoint, logs / str(n)) for n in range(CONSUMERS)]
        for agent in agents:
            stack.callback(agent.stop)
        agents[0].start("push", **push, **work)(60)
        end = time.monotonic() + 60 + count * job_s / THREADS * 2

        def starts(some: list[Any]) -> list[float]:
            if time.monotonic() > end:
                raise load.LoadError(f"the {language} consumers have not begun all jobs in time")
            time.sleep(0.1)
            seen = (agent.start("seen", name="worker")(60)["events"] for agent in some)
            return [event["at"] for events in seen for event in events]

        while not (begun := starts(agents[:1])):
            pass
        time.sleep(max(0.0, min(begun) + late_s - time.time()))
        for started in [agent.start("push", **push, **work) for agent in agents[1:]]:
            started(60)
        while len(begun := starts(agents)) < count:
            time.sleep(0.5)
        return max(begun) + job_s - min(begun)


def sharing(setting: Setting) -> Iterator[Row]:
    """One default push consumer begins a backlog, and three more join it."""
    count, job_s = batch(setting)
    bar, name = Bar(1.25 * ideal_seconds(count, job_s, job_s / 2)), f"{count} jobs of {job_s} s"
    options: list[str | int] = ["-workers", CONSUMERS, "-threads", THREADS, "-messages", count]
    options += [f"-shortest={job_s}s", f"-longest={job_s}s", f"-late={job_s / 2}s", "-seconds=140"]
    # Both sides mostly sleep, so they can run at the same time.
    with concurrent.futures.ThreadPoolExecutor() as pool:
        theirs = pool.submit(setting.nats, *options)
        for language in setting.languages:
            with cluster(setting.flush) as server:
                took = share_backlog(server, language, count, job_s)
            nats_s = theirs.result().get("seconds")
            row = figure(f"jobs: {name}, {language}", "s", took, nats_s, bar)
            row.label = f"{name} on {CONSUMERS} consumers, of which one starts early"
            yield row


def at_apache(setting: Setting, server: Any) -> Row:
    """The backlog of `sharing`, with the Python client."""
    count, job_s = batch(setting)
    took = share_backlog(server, "python", count, job_s)
    return Row(f"apache-jobs: {count} jobs of {job_s} s, python", "s", [], [took], label="Apache")


def busy(setting: Setting) -> Iterator[Row]:
    """Single-threaded workers with one slot each, and three brokers."""
    workers, seconds, longest = setting.count(40, 4), setting.count(120, 4), setting.count(20)
    count = 5 * workers * (seconds // longest + 2)
    with cluster(setting.flush, brokers=3) as server:
        server.create("jobs", load.GROUP, slots="1")
        times = ["--shortest=100ms", f"--longest={longest}s"]
        ours = jobs(server, seconds, workers, "--messages", count, *times)
    options = [f"-longest={longest}s", f"-seconds={seconds}", "-settle=2s"]
    theirs = setting.nats("-workers", workers, "-messages", count, *options)
    name = f"busy: {workers} workers, jobs of 0.1 to {longest} s"
    share = 100 * theirs["busy"] if theirs else None
    yield figure(name, "%", ours["more"]["busyPerMille"] / 10, share, Bar(97, at_most=False))
    gap = ours["latenciesMs"]["next job"]["p99"]
    yield figure("busy: from ack to next job, p99", "ms", gap, theirs.get("nextJobP99Ms"), Bar(10))


def urgent(setting: Setting) -> Iterator[Row]:
    """An urgent job behind a backlog. NATS has no priorities of messages."""
    count = setting.count(1_000_000, 1_000)
    with cluster(setting.flush) as server:
        server.create("jobs", load.GROUP, "PRIORITY", slots="1")
        ours = jobs(server, 120, 4, "--messages", count, "--urgent", "--shortest=500ms")
    name = f"urgent: a job behind {count:,}, jobs that begin before it"
    yield figure(name, "", ours["more"]["beforeUrgent"], None, Bar(0))


def full(setting: Setting) -> Iterator[Row]:
    """Consumers whose only slot is taken, against as many that wait on an empty topic."""
    count, seconds, warmup = setting.count(10_000, 20), setting.count(60, 3), setting.count(25, 2)
    with cluster(setting.flush) as server:
        server.create("jobs", load.GROUP, slots="1")
        times = ["--shortest=1h", "--longest=1h", f"--warmup={warmup}s"]
        ours = jobs(server, seconds, count, "--messages", 2 * count, *times)
    if ours["more"]["begun"] != count:
        raise load.LoadError(f"{count} consumers with one slot began {ours['more']['begun']} jobs")
    with cluster(setting.flush) as server:
        server.create("jobs", load.GROUP, slots="unlimited")
        polls = ["--topic=jobs", f"--receivers={count}", f"--in-flight={count}", times[-1]]
        idle = limit.flawless(load.run(server, "idle", seconds, *polls, connections=count))
    options = [f"-seconds={seconds}", f"-settle={warmup}s"]
    theirs = setting.nats("-workers", count, "-messages", 0, *options)

    def percent(report: Report) -> float:
        return float(100 * report["server"]["cpuSeconds"] / report["seconds"])

    waiting = percent(theirs) if theirs else None
    yield figure(f"full: {count:,} waiting consumers", "% of a core", percent(idle), waiting)
    name, bar = "full: as many full consumers, against those", Bar(1, of_ratio=True)
    yield figure(name, "% of a core", percent(ours), percent(idle), bar).without("theirs")


def short(setting: Setting) -> Iterator[Row]:
    """Jobs that take no time. Each figure is the best of three rounds."""
    count, best = setting.count(300_000, 2_000), {"unlimited": 0.0, "auto": 0.0}
    for slots in [*best] * setting.count(3):
        with cluster(setting.flush) as server:
            server.create("jobs", load.GROUP, slots=slots)
            times = ["--shortest=0ms", "--longest=0ms", "--warmup=0ms"]
            options = [f"--threads={THREADS}", f"--messages={count}", *times]
            ours = jobs(server, 60, CONSUMERS, *options, size=load.SIZE)
        best[slots] = max(best[slots], ours["messagesPerSecond"])
    theirs = None
    if setting.has_nats:
        with limit.nats(setting.flush) as server:
            theirs = limit.receive(server, count)["messagesPerSecond"]
    yield figure("short: with `auto`", "messages/s", best["auto"], theirs)
    name, bar = "short: against `unlimited`", Bar(0.95, at_most=False, of_ratio=True)
    yield figure(name, "messages/s", best["auto"], best["unlimited"], bar).without("ours")


PARTS = {"jobs": sharing, "busy": busy, "urgent": urgent, "full": full, "short": short}
