"""Kills a worker, its sidecar or both in the middle of a job, with renewal on and off."""

import contextlib
import json
import queue
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from cluster import Program, new_cluster
from programs import Workers, wait_until, waybill

SWITCH = "enableGrpcChannelReceiptHandleRenew"
# With renewal on, a lease lasts for 60 s. A job that outlasts it shows who renews it.
JOB_S = 70
# Longer than the 30 s for which a broker waits for a sidecar's heartbeat.
OUTAGE_S = 40
LONG_OUTAGE = f"its sidecar, for {OUTAGE_S} s"
VICTIMS = ("the worker", "its sidecar", LONG_OUTAGE, "both")


@dataclass(frozen=True)
class Trial:
    """One of the eight cases."""

    victim: str
    is_renewed: bool

    @property
    def name(self) -> str:
        """The case, as a line of progress begins."""
        return f"renewal {'on' if self.is_renewed else 'off'}, kill -9 {self.victim}"

    @property
    def needs_heartbeats(self) -> bool:
        """Whether the job moves because no sidecar speaks for its worker."""
        return self.is_renewed and self.victim in (LONG_OUTAGE, "both")


def describe_group(broker: Program) -> dict[str, list[dict[str, int]]]:
    """Returns the members and topics of the workers' group."""
    return dict(json.loads(waybill("group describe billing --output json", broker.address)))


def wait_for_two_members(broker: Program) -> None:
    """Waits until the second worker could take the job."""
    wait_until("both workers join", lambda: len(describe_group(broker).get("members", ())) >= 2)


def wait_for_ack(broker: Program) -> None:
    """Waits until the broker counts the job as finished."""
    wait_until("the job is acknowledged", lambda: not describe_group(broker)["topics"][0]["lag"])


def expect_no_event(trial: Trial, workers: Workers, seconds: int) -> None:
    """Waits, and exits if a worker starts or finishes the job meanwhile."""
    with contextlib.suppress(queue.Empty):
        event = workers.events.get(timeout=seconds)
        sys.exit(f"{trial.name}: the {event.worker} worker has {event.kind} the job")


def expect_event(trial: Trial, workers: Workers, expected: str) -> None:
    """Waits for the next event, and exits if it is another."""
    event = workers.next_event()
    if f"{event.worker} {event.kind}" != expected:
        sys.exit(f"{trial.name}: the {event.worker} worker has {event.kind} the job")


def minutes_left(broker: Program) -> float:
    """Returns the time until the job's lease ends."""
    listed = json.loads(waybill("lease list --output json", broker.address))
    return float(listed["leases"][0]["deadline"] - listed["now"]) / 60_000


def watch(trial: Trial, workers: Workers, broker: Program, sidecar: Program) -> str:
    """Kills the victims. Returns what became of the job."""
    killed_at = time.monotonic()
    # The sidecar dies first, so that it cannot report the worker's death.
    if trial.victim != "the worker":
        sidecar.kill()
    if trial.victim in ("the worker", "both"):
        workers.processes["first"].kill()

    if trial.victim == "the worker" or trial.needs_heartbeats:
        expect_event(trial, workers, "second started")
        verb = "began a second time after" if trial.victim == LONG_OUTAGE else "moved in"
        return f"{verb} {time.monotonic() - killed_at:.0f} s"
    if trial.victim == "both":
        expect_no_event(trial, workers, JOB_S)
        return f"waits for its lease: {minutes_left(broker):.0f} more minutes"
    if trial.victim == LONG_OUTAGE:
        expect_no_event(trial, workers, OUTAGE_S)
    sidecar.replace()
    expect_event(trial, workers, "first finished")
    wait_for_ack(broker)
    expect_no_event(trial, workers, 0)
    return f"finished once; renewals: {sidecar.count('waybill_sidecar_receipts_renewed_total')}"


def run(trial: Trial, python: Path) -> str:
    """Runs a case on a cluster of its own. Returns what became of the job."""
    workers = Workers(python)
    with new_cluster() as cluster, contextlib.ExitStack() as stack:
        waybill("group create billing", cluster.broker.address)
        sidecar = cluster.start_sidecar({SWITCH: trial.is_renewed})
        other_sidecar = cluster.start_sidecar({SWITCH: trial.is_renewed})
        waybill(f"message send --topic orders --body {JOB_S}", other_sidecar.address)
        # The client prints a traceback for each heartbeat that finds no sidecar.
        is_quiet = trial.victim == LONG_OUTAGE
        stack.enter_context(workers.running("first", sidecar.address, is_quiet))
        workers.next_event()
        stack.enter_context(workers.running("second", other_sidecar.address))
        wait_for_two_members(cluster.broker)
        outcome = watch(trial, workers, cluster.broker, sidecar)
    # One write, so that the lines of two threads do not mix.
    print(f"   {trial.name}: {outcome}\n", end="")
    return outcome


def show(python: Path) -> None:
    """Runs the cases side by side, and prints their table. Exits if one ends otherwise."""
    print(f"\n2. Kill processes during a job of {JOB_S} s. Renewal is {SWITCH}.")
    print("   On: a lease lasts 60 s, and the sidecar renews it. Off: one lease lasts 15 minutes.")
    print("   A second worker waits at another sidecar. Both use RocketMQ's Python client.")
    print("   A sidecar that dies alone is replaced. All eight cases now run side by side.\n")
    trials = [Trial(victim, is_renewed) for victim in VICTIMS for is_renewed in (True, False)]
    with ThreadPoolExecutor(len(trials)) as pool:
        outcomes = {trial: pool.submit(run, trial, python) for trial in trials}
    print(f"\n   {'killed':24}{'renewal on':34}renewal off")
    for victim in VICTIMS:
        renewed = outcomes[Trial(victim, is_renewed=True)].result()
        unrenewed = outcomes[Trial(victim, is_renewed=False)].result()
        print(f"   {victim:24}{renewed:34}{unrenewed}")
