"""What was confirmed stays true: beside another queue's flood, and in each backup of that time.

Pipelines, joins, a schedule and sends with ids run on three brokers, whose logs a further queue
keeps full. Each backup is then restored to volumes, and its jobs are compared with the ledger.
`WAYBILL_SOAK_SECONDS` sets the length of the load.
"""

import contextlib
import itertools
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import ledger_jobs
import postgres
import pytest
import waybill
from harness import ROOT, command, ports, servers
from harness.waiting import until

SECONDS = float(os.environ.get("WAYBILL_SOAK_SECONDS", "600"))
BACKUPS = max(2, int(SECONDS // 120))
# The leases of the former workers return within this time.
RESTORED_LIMIT_S = 300
RESTORES_AT_ONCE = 5
BROKERS = [f"broker-{number}" for number in range(3)]
PIPELINES = [f"pipeline-{number}" for number in range(12)]
SMALL_LOG = {"mappedFileSizeCommitLog": 1 << 20, "maxMessageSize": 1 << 18, "logBytesMax": 8 << 20}
FIRST_USE = {"autoCreateTopicEnable": True, "autoCreateSubscriptionGroup": True}
# The other files of the machine must not shrink the log.
SETTINGS = SMALL_LOG | FIRST_USE | {"diskMaxUsedSpaceRatio": 100}
PADDING = "x" * 60_000

pytestmark = [pytest.mark.soak, pytest.mark.timeout(SECONDS + (BACKUPS + 2) * RESTORED_LIMIT_S)]
Lines = list[dict[str, Any]]


class Site:
    """Three brokers, a sidecar and a worker with a ledger."""

    def __init__(self, stack: contextlib.ExitStack, folder: Path, **settings: Any) -> None:
        self.stack, self.folder = stack, folder
        addresses = [ports.address() for _ in BROKERS]
        peers = ";".join(addresses)
        self.brokers = []
        for name, address in zip(BROKERS, addresses, strict=True):
            own = SETTINGS | settings | {"brokerName": name, "clusterBrokers": peers}
            self.brokers.append(servers.broker(folder / name, address, **own))
            stack.callback(self.brokers[-1].kill)
        self.sidecar = servers.sidecar(folder, peers)
        stack.callback(self.sidecar.kill)
        self.jobs = ledger_jobs.define(waybill.Client(self.sidecar.address, timeout=120))
        self.ledger = folder / "ledger.jsonl"
        self.ledger.touch()

    def start_worker(self, flood_concurrency: int, ballast_seconds: float) -> None:
        log = self.stack.enter_context((self.folder / "worker.log").open("w"))
        variables = {
            "WAYBILL_ENDPOINT": self.sidecar.address,
            "PYTHONPATH": str(ROOT / "clients/python/src"),
            "LEDGER": str(self.ledger),
            "BALLAST_SECONDS": str(ballast_seconds),
        }
        words = sys.executable, ledger_jobs.__file__, flood_concurrency
        self.stack.enter_context(command.running(*words, env=variables, stdout=log, stderr=log))

    def lines(self) -> Lines:
        return ledger_jobs.read(self.ledger)

    def total(self, metric: str) -> float:
        return sum(broker.metric(metric) for broker in self.brokers)

    def order(self, name: str, sending: str) -> Any:
        return self.jobs.charge.options(id=name).send(sending)


@dataclass
class Moment:
    """What the senders had been promised at a backup's start, and what had run by its end."""

    name: str
    orders: list[str]
    ballast: list[int]
    lines: Lines


class Senders:
    """Sends orders and the flood, and remembers what was confirmed."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.orders: list[str] = []
        self.ballast: list[int] = []
        self.refusals = 0
        self.stop = threading.Event()

    def send_orders(self) -> None:
        while not self.stop.wait(0.5):
            name = f"order-{len(self.orders)}"
            self.site.order(name, "first")
            self.orders.append(name)
            self.site.order(self.orders[len(self.orders) // 3], "repeated")

    def flood(self) -> None:
        jobs = ledger_jobs.define(waybill.Client(self.site.sidecar.address, timeout=1))
        for number in itertools.count():
            if self.stop.is_set():
                return
            try:
                jobs.ballast.send(number, PADDING)
                self.ballast.append(number)
            except waybill.Error:
                self.refusals += 1

    @contextlib.contextmanager
    def sending(self) -> Iterator[None]:
        with ThreadPoolExecutor() as pool:
            futures = [pool.submit(self.send_orders), pool.submit(self.flood)]
            try:
                yield
            finally:
                self.stop.set()
        for future in futures:
            future.result()


def values(lines: Lines, kind: str, field: str) -> set[Any]:
    return {line[field] for line in lines if line["kind"] == kind}


def numbers(lines: Lines, pipeline: str) -> set[int]:
    return {line["number"] for line in lines if line.get("pipeline") == pipeline}


def missing(moment: Moment, later: Lines, minutes: range) -> list[str]:
    """Names the jobs that have run neither before the moment nor later."""
    lines = moment.lines + later
    names = sorted(set(moment.orders) - values(lines, "charge", "order"))
    names += [f"ballast {it}" for it in set(moment.ballast) - values(lines, "ballast", "number")]
    names += [f"tick {it}" for it in set(minutes) - values(lines, "tick", "minute")]
    for pipeline in PIPELINES:
        # It must get through a further join, which no step of the earlier world can have done.
        goal = max(numbers(moment.lines, pipeline), default=0) + ledger_jobs.JOIN_EVERY
        names += [f"{pipeline}:{it}" for it in set(range(goal + 1)) - numbers(lines, pipeline)]
    return names


def compare(site: Site, moment: Moment, later: Callable[[], Lines], first_minute: int) -> None:
    """Sends all orders again, and waits until every job of the moment has run."""
    orders = [site.order(name, "again") for name in moment.orders]
    minutes = range(first_minute, int(time.time()) // 60 + 1)
    until(
        lambda: f"{moment.name} runs {missing(moment, later(), minutes)[:20]}",
        lambda: not missing(moment, later(), minutes),
        RESTORED_LIMIT_S,
        every_s=1,
    )
    assert [order.result(timeout=RESTORED_LIMIT_S) for order in orders] == moment.orders
    lines = moment.lines + later()
    charges = [line for line in lines if line.get("order") in moment.orders]
    assert values(charges, "charge", "sending") == {"first"}, "an order was charged twice"
    parts = values(lines, "part", "label")
    for line in lines:
        if line["kind"] == "step" and line["number"] % ledger_jobs.JOIN_EVERY == 0:
            parent = f"{line['pipeline']}:{line['number']}"
            labels = [f"{parent}/{index}" for index in range(ledger_jobs.CHILDREN)]
            assert line["results"] == [label.upper() for label in labels]
            assert parts.issuperset(labels)
    assert not site.total("waybill_broker_log_lost")


def back_up(site: Site, senders: Senders, repository: Path, name: str) -> Moment:
    """Gives the brokers time for a common pause, which busy ones may miss."""
    brokers = [word for broker in site.brokers for word in ("--broker", broker.address)]
    orders, ballast = list(senders.orders), list(senders.ballast)
    words = "backup", "create", "--to", repository, "--name", name, "--retry-for", "4m", *brokers
    made = command.waybill(*words, timeout=RESTORED_LIMIT_S)
    return Moment(made["name"], orders, ballast, site.lines())


def run_load(site: Site, repository: Path) -> tuple[list[Moment], int]:
    """Returns the backups, and a minute from which on the schedule has fired."""
    site.start_worker(flood_concurrency=1, ballast_seconds=0.1)
    for pipeline in PIPELINES:
        site.jobs.step.options(id=f"{pipeline}:0").send(pipeline, 0)
    path = "/v1/queues/steps/schedules/minutely"
    until("the schedule exists", lambda: servers.fetch(site.sidecar.address, path)[0] == 200)
    first_minute = int(time.time()) // 60 + 1
    senders, moments = Senders(site), []
    with senders.sending():
        until(
            "the flood fills the logs, and they are truncated",
            lambda: senders.refusals and site.total("waybill_retention_segments_dropped_total"),
            RESTORED_LIMIT_S,
        )
        for number in range(BACKUPS):
            time.sleep(SECONDS / BACKUPS)
            moments.append(back_up(site, senders, repository, f"backup-{number}"))
    end = Moment("the load", senders.orders, senders.ballast, site.lines())
    compare(site, end, lambda: site.lines()[len(end.lines) :], first_minute)
    print(f"{len(end.orders)} orders, {len(end.ballast)} of the flood, {len(end.lines)} runs")
    return moments, first_minute


def restore(folder: Path, repository: Path, moment: Moment, first_minute: int) -> None:
    """Restores a backup to a site of its own, and compares that with the moment."""
    for name in BROKERS:
        store = folder / moment.name / name / "data"
        store.parent.mkdir(parents=True)
        words = "--from", repository, "--log", name, "--store", store
        command.waybill("backup", "restore", moment.name, *words)
    with contextlib.ExitStack() as stack:
        site = Site(stack, folder / moment.name)
        site.start_worker(flood_concurrency=8, ballast_seconds=0)
        started = time.monotonic()
        compare(site, moment, site.lines, first_minute)
        print(f"{moment.name}: all jobs have run after {time.monotonic() - started:.0f} s")


def database_settings(stack: contextlib.ExitStack, folder: Path) -> dict[str, object]:
    if not postgres.programs():
        pytest.skip(postgres.MISSING)
    secret = stack.enter_context(postgres.running()).secret()
    (folder / "password").write_text(secret["password"])
    url = "postgres://{user}@{host}:{port}/{dbname}".format(**secret)
    return {"objectStoreUrl": url, "objectStoreCredentialsPath": folder / "password"}


@pytest.mark.parametrize("storage", ["volumes", "postgres"])
def test_every_confirmed_job_runs_after_each_restore(folder: Path, storage: str) -> None:
    repository = folder / "backups"
    with contextlib.ExitStack() as stack:
        settings = database_settings(stack, folder) if storage == "postgres" else {}
        moments, first_minute = run_load(Site(stack, folder / "live", **settings), repository)
    # Each restored site mostly waits for the leases of the former worker, so they wait together.
    with ThreadPoolExecutor(RESTORES_AT_ONCE) as pool:
        futures = [pool.submit(restore, folder, repository, it, first_minute) for it in moments]
    if errors := [error for future in futures if (error := future.exception())]:
        raise BaseExceptionGroup("restored sites have failed", errors)
