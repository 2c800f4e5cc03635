"""Brokers go away under scaled workers."""

from .studio import LEASE_S, STEADY_S, Studio, numbered, scenario


@scenario("keda-broker-down")
def broker_down(studio: Studio) -> None:
    """With one of two brokers down, the status says so, and the other's jobs get all workers"""
    studio.specs["Broker"]["replicas"] = 2
    studio.start()
    with studio.broker_down(1):
        studio.wait("a report", lambda: studio.condition("brokers", "Ready", "main") == "False", 60)
        studio.send(*numbered(12))
        studio.wait("six replicas", lambda: studio.replicas() == 6, 120)
        studio.wait_events("started", 6)
    studio.wait_servers()
    studio.finish_each_once(12)
    studio.wait("no replica", lambda: studio.replicas() == 0)


@scenario("keda-broker-down-polled", shared=True)
def broker_down_polled(studio: Studio) -> None:
    """The same with the trigger `external`"""
    studio.trigger["type"] = "external"
    broker_down(studio)


def start_on_two_brokers(studio: Studio) -> int:
    """Returns the number of running jobs, once each broker has one."""
    studio.specs["Broker"]["replicas"] = 2
    studio.specs["Topic"]["queues"] = 1
    studio.start()
    count = len(studio.begin(*numbered(4)))
    studio.expect("jobs on both brokers", studio.ask_leases(0) and studio.ask_leases(1))
    return count


@scenario("keda-unseen-jobs")
def unseen_jobs(studio: Studio) -> None:
    """Workers whose jobs are on a broker that is down keep their pods and their marks"""
    count = start_on_two_brokers(studio)
    pods = studio.pods().keys()

    def protected() -> bool:
        return studio.pods().keys() == pods and all(map(studio.marks, pods))

    studio.wait("the marks", protected)
    with studio.broker_down(1):
        studio.stays("the same marked pods", protected, LEASE_S)
        states = {studio.condition("scaledobjects", kind) for kind in ("Active", "Ready")}
        studio.expect("KEDA gets a count", states == {"True"})
    studio.stays("the same pods", lambda: studio.pods().keys() == pods, 30)
    studio.finish_each_once(count)


@scenario("keda-fewer-brokers", shared=True)
def fewer_brokers(studio: Studio) -> None:
    """Two brokers become one: the second waits for its jobs, and the workers then go to zero"""
    count = start_on_two_brokers(studio)
    studio.change("brokers", "main", replicas=1)
    studio.stays("all replicas", lambda: studio.replicas() == count, LEASE_S)
    studio.finish_each_once(count)
    studio.wait("the broker leaves", lambda: not studio.get("pods", "main-broker-1"))
    studio.wait("no replica", lambda: studio.replicas() == 0)


@scenario("busy-broker-evicted")
def broker_evicted(studio: Studio) -> None:
    """The only broker is away for longer than a lease: jobs without retries go on"""
    studio.specs["ConsumerGroup"]["retry"] = {"maxTimes": 0}
    studio.start()
    studio.begin(*numbered(3))
    with studio.broker_down(0):
        studio.stays("three replicas", lambda: studio.replicas() == 3, LEASE_S)
    studio.stays("the jobs go on", studio.undisturbed, STEADY_S)
    studio.finish_each_once(3)
    studio.expect("no dead letter", studio.dead_letters() == 0)


@scenario("busy-proxy-restart")
def proxy_restart(studio: Studio) -> None:
    """The proxy restarts while the only broker is away: KEDA gets no answer, and keeps the pods"""
    studio.start()
    pods = set(studio.begin(*numbered(2)))

    def is_forced() -> bool:
        annotations = studio.get("scaledobjects")["metadata"].get("annotations", {})
        return "autoscaling.keda.sh/force-activation" in annotations

    with studio.broker_down(0):
        studio.wait("the operator keeps KEDA active", is_forced)
        for proxy in studio.api.list("pods", studio.name, "app.kubernetes.io/name=waybill-proxy"):
            studio.api.delete("pods", studio.name, proxy["metadata"]["name"], grace_s=1)
        studio.stays("the same pods", lambda: studio.pods().keys() == pods, STEADY_S)
    studio.finish_each_once(2)
    studio.wait("no replica", lambda: not is_forced() and studio.replicas() == 0)
