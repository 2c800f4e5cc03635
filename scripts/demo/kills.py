"""Kills a worker, its sidecar or both in the middle of a job, with renewal on and off."""

import contextlib
import json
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
VICTIMS = ("the worker", "its sidecar", "both")


@dataclass(frozen=True)
class Trial:
    """One of the six cases."""

    victim: str
    is_renewed: bool

    @property
    def name(self) -> str:
        """The case, as a line of progress begins."""
        return f"renewal {'on' if self.is_renewed else 'off'}, kill -9 {self.victim}"


def describe_group(broker: Program) -> dict[str, list[dict[str, int]]]:
    """Returns the members and topics of the workers' group."""
    return dict(json.loads(waybill("group describe billing --output json", broker.address)))


def wait_for_two_members(broker: Program) -> None:
    """Waits until the second worker could take the job."""
    wait_until("both workers join", lambda: len(describe_group(broker).get("members", ())) >= 2)


def wait_for_ack(broker: Program) -> None:
    """Waits until the broker counts the job as finished."""
    wait_until("the job is acknowledged", lambda: not describe_group(broker)["topics"][0]["lag"])


def run(trial: Trial, python: Path) -> str:
    """Runs a case on a cluster of its own. Returns what became of the job."""
    workers = Workers(python)
    with new_cluster() as cluster, contextlib.ExitStack() as stack:
        waybill("group create billing", cluster.broker.address)
        sidecar = cluster.start_sidecar({SWITCH: trial.is_renewed})
        other_sidecar = cluster.start_sidecar({SWITCH: trial.is_renewed})
        waybill(f"message send --topic orders --body {JOB_S}", other_sidecar.address)
        stack.enter_context(workers.running("first", sidecar.address))
        workers.next_event()
        stack.enter_context(workers.running("second", other_sidecar.address))
        wait_for_two_members(cluster.broker)

        killed_at = time.monotonic()
        # The sidecar dies first, so that it cannot report the worker's death.
        if trial.victim != "the worker":
            sidecar.kill()
        if trial.victim == "its sidecar":
            sidecar.replace()
        else:
            workers.processes["first"].kill()
        event = workers.next_event()
        seconds = time.monotonic() - killed_at

        expected = "first finished" if trial.victim == "its sidecar" else "second started"
        if f"{event.worker} {event.kind}" != expected:
            sys.exit(f"{trial.name}: the {event.worker} worker has {event.kind} the job")
        if event.kind == "started":
            outcome = f"moved to the other worker in {seconds:.0f} s"
        else:
            wait_for_ack(cluster.broker)
            if not workers.events.empty():
                sys.exit(f"{trial.name}: the job has run twice")
            renewals = sidecar.count("waybill_sidecar_receipts_renewed_total")
            outcome = f"finished once; renewals: {renewals}"
    # One write, so that the lines of two threads do not mix.
    print(f"   {trial.name}: {outcome}\n", end="")
    return outcome


def show(python: Path) -> None:
    """Runs the cases side by side, and prints their table. Exits if a job is lost or repeated."""
    print(f"\n2. Kill processes during a job of {JOB_S} s. Renewal is {SWITCH}.")
    print("   On: a lease lasts 60 s, and the sidecar renews it. Off: one lease lasts 15 minutes.")
    print("   A second worker waits at another sidecar. Both use RocketMQ's Python client.")
    print("   A sidecar that dies alone is replaced. All six cases now run side by side.\n")
    trials = [Trial(victim, is_renewed) for victim in VICTIMS for is_renewed in (True, False)]
    with ThreadPoolExecutor(len(trials)) as pool:
        outcomes = {trial: pool.submit(run, trial, python) for trial in trials}
    print(f"\n   {'killed':14}{'renewal on':38}renewal off")
    for victim in VICTIMS:
        renewed = outcomes[Trial(victim, is_renewed=True)].result()
        unrenewed = outcomes[Trial(victim, is_renewed=False)].result()
        print(f"   {victim:14}{renewed:38}{unrenewed}")
