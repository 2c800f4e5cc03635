"""The stages of bench/run in the order of their importance, and the Apache that some share."""

import contextlib
import dataclasses
from collections.abc import Callable
from typing import Any

from measures import (
    against,
    alone,
    batches,
    before,
    churn,
    fairness,
    job_queues,
    jobs,
    keys,
    latency,
    leases,
    limit,
    lite_topics,
    programs,
    remoting_clients,
    scale,
    setups,
)
from measures.limit import Stage
from rig import peers
from rig.effort import Effort, say


@dataclasses.dataclass
class Site:
    """What the stages of a run have in common."""

    effort: Effort
    flush: str = "async"
    pop: str = "fs"
    is_alone: bool = False
    apache: list[Any] = dataclasses.field(default_factory=list)
    stack: contextlib.ExitStack = dataclasses.field(default_factory=contextlib.ExitStack)

    def beside_apache(self, measure: Callable[..., Stage], ours: Any) -> Stage:
        """Measures a Waybill, which is not entered yet, and the shared Apache."""
        effort = self.effort
        if self.apache:
            # Its network code and its store are compiled already.
            effort = dataclasses.replace(effort, warm_s=effort.warm_s // 3)
        elif not self.is_alone:
            say("  starting Apache")
            running = peers.apache(self.flush, self.pop, broker_set=peers.PATIENT)
            self.apache.append(self.stack.enter_context(running))
        with ours as server:
            return measure(effort, [server, *self.apache])

    def stop_apache(self) -> None:
        """Stops the shared Apache, if it runs."""
        self.apache.clear()
        self.stack.close()


def long_jobs(site: Site) -> Stage:
    """The part `jobs` of bench/jobs, with the Python client."""
    return [*jobs.sharing(jobs.Setting(site.effort.jobs, site.flush, ["python"], True))], {}


def idle(site: Site) -> Stage:
    """Has its own Apache: a fixed heap would make an idle one look larger than it need be."""
    with contextlib.ExitStack() as stack:
        running = [stack.enter_context(peers.waybill(site.flush))]
        if not site.is_alone:
            apache = peers.apache(site.flush, site.pop, fixed_heaps=False)
            running.append(stack.enter_context(apache))
        measured: Stage = against.idle(site.effort, running)
        return measured


def sync(site: Site) -> Stage:
    """Receives and latency with Waybill's default flush. Synced sends are in `durable`."""
    with peers.waybill("sync") as server:
        received = against.receive(site.effort, [server], stage="sync: receive", bars=False)
        timed = against.e2e(site.effort, [server], stage="sync", bars=False)
    return received[0] + timed[0], {"receive": received[1], "e2e": timed[1]}


def apache_jobs(site: Site) -> Stage:
    """The batch of the stage `jobs` at Apache, which takes minutes and little CPU."""
    if site.is_alone:
        return [], {}
    with peers.apache(site.flush, site.pop) as server:
        return [jobs.at_apache(jobs.Setting(site.effort.jobs, site.flush, [], False), server)], {}


Measure = Callable[[Site], Stage]

BESIDE_APACHE: dict[str, Measure] = {
    "send": lambda site: site.beside_apache(against.send, peers.waybill(site.flush)),
    "receive": lambda site: site.beside_apache(against.receive, peers.waybill(site.flush)),
    "remoting": lambda site: site.beside_apache(
        remoting_clients.speed, peers.broker("Waybill", site.flush)
    ),
    "e2e": lambda site: site.beside_apache(against.e2e, peers.waybill(site.flush)),
}
STAGES: dict[str, Measure] = {
    "batches": lambda site: batches.against_nats(site.effort),
    "queue": lambda site: batches.queue(site.effort),
    "libraries": lambda site: programs.libraries(site.effort),
    "river": lambda site: programs.river(site.effort),
    "drill": lambda site: programs.drill(site.effort),
    "nats": lambda site: limit.against_nats(site.effort),
    "bullmq": lambda site: job_queues.stage(site.effort, "bullmq"),
    "celery": lambda site: job_queues.stage(site.effort, "celery"),
    "published": lambda site: job_queues.stage(site.effort, "published"),
    **BESIDE_APACHE,
    "large": lambda site: setups.large(site.effort),
    "brokers": lambda site: setups.brokers(site.effort),
    "limited": lambda site: setups.limited(site.effort),
    "secure": lambda site: setups.secure(site.effort),
    "jobs": long_jobs,
    "latency": lambda site: latency.latency(site.effort, site.flush),
    "durable": lambda site: limit.durable(site.effort),
    "keys": lambda site: keys.keys(site.effort),
    "fairness": lambda site: fairness.fairness(site.effort),
    "lite": lambda site: lite_topics.many(site.effort),
    "lite-speed": lambda site: lite_topics.speed(site.effort),
    "cost": lambda site: limit.cost(site.effort),
    "waiting": lambda site: scale.waiting(site.effort),
    "before": lambda site: before.before(site.effort),
    "churn": lambda site: churn.churn(site.effort),
    "apache-jobs": apache_jobs,
    "start": lambda site: alone.start(site.effort, site.flush),
    "idle": idle,
    "memory": lambda site: alone.memory(site.effort, site.flush),
    "sync": sync,
    "leases": lambda site: leases.leases(site.effort, site.is_alone),
    "sessions": lambda site: programs.sessions(site.effort),
    "pods": lambda site: programs.pods(site.effort),
    "schedules": lambda site: programs.schedules(site.effort),
    "ids": lambda site: programs.ids(site.effort),
    "on-call": lambda site: programs.on_call(site.effort),
    "postgresql": lambda site: programs.postgresql(site.effort),
    "objects": lambda site: programs.objects(site.effort),
    "long-log": lambda site: programs.long_log(site.effort),
    "table": lambda site: programs.table(site.effort),
}
NEED_GO = {"batches", "river", "postgresql", "nats", "durable", "jobs"}
