"""The database fails over, alone or together with a broker, under published clients."""

import random
import signal
import time
from typing import cast

import postgres
from database import BACKENDS, CONNECTIONS_MAX, Site
from deployment import LIMIT_S, LOG, SEAL_BYTES, SMALL
from hosting import GRACE_S, LEASE_S
from house import BRISK, House, expect, wait_for
from rows import ON, switch
from servers import BIN, free_ports
from situations.adoption import begin_work
from steps import Scene, bodies, waybill
from workload import Workload

OUTAGE_S = 90
# Shortly before the first checkpoint by time, a successor has the most to list and read.
TAIL_S = 20


def expect_one_owner(site: Site) -> None:
    """One process serves the log, and every earlier epoch has a seal."""
    hosts = [log for it in site.brokers if it.running and (log := it.hosted())]
    expect(len(hosts) == 1, f"the log is served as {hosts}")
    seals = [key for key, size in site.objects("log/").items() if size == SEAL_BYTES]
    sealed = {int(key.split("/")[-2]) for key in seals}
    expect(sealed == set(range(1, hosts[0]["epoch"])), f"{hosts} after the epochs {sealed}")


def history(site: Site, kind: str = "python") -> str:
    """Failovers, takeovers from a dead or frozen owner, and both at once, in a random order."""
    owner, _ = site.start_pair(**SMALL)
    load = Workload(site, kind)

    def freeze() -> None:
        owner.server.process.send_signal(signal.SIGSTOP)

    def disturb(steps: list) -> None:
        for step in steps:
            step()
            # A failover may thus fall into any phase of a takeover.
            time.sleep(random.uniform(0, 6) if step != steps[-1] else 0)

    fail_over, pauses = site.cluster.fail_over, []
    events = [[fail_over], [owner.destroy], [owner.destroy, fail_over], [freeze, fail_over]]
    for steps in random.sample(events, len(events)):
        pause = load.measure_pause(lambda steps=steps: disturb(steps))
        pauses.append(f"{'+'.join(step.__name__ for step in steps)} {pause:.1f} s")
        if owner.running:
            owner.server.process.send_signal(signal.SIGCONT)
            waybill(owner.address, "broker", "take", LOG)
        else:
            owner.start()
        load.wait_for_progress()
        expect_one_owner(site)
    # The audit must read the database, and no cache.
    for broker in site.brokers:
        broker.destroy()
    owner.start()
    return f"{load.finish()}; {', '.join(pauses)}"


def deposed(site: Site) -> str:
    """The old primary runs on, and never answers. The broker moves to the new one by itself."""
    broker, cluster = site.broker(**SMALL), site.cluster
    broker.start()
    load = Workload(site)
    cluster.promote()
    third = postgres.Server(cluster, free_ports(1)[0])
    site.stack.callback(third.crash)
    pause = load.measure_pause(lambda: third.follow(cluster.primary))
    broker.destroy()
    broker.start()
    return f"{load.finish()}; resumed after {pause:.1f} s"


def long_outage(site: Site) -> str:
    """A job outlives a minute without a standby and then a slow failover, 90 s in all."""
    owner, _ = site.start_pair(**SMALL)
    load = Workload(site)
    site.sidecar_settings |= switch(ON, LEASE_S) | BRISK
    # Without retries, a lease that expires leaves a dead letter.
    scene = Scene(cast(House, site), "python", retry_max_times=0)
    begin_work(scene, ["job"])
    site.cluster.standby.crash()
    first = next(load.numbers)
    time.sleep(OUTAGE_S * 2 / 3)
    backends = int(site.sql(f"SELECT count(*) {BACKENDS}"))
    expect(backends <= 2 * CONNECTIONS_MAX, f"two brokers have {backends} backends")
    expect(owner.has_logged("synchronous standby"), "the log does not name the cause")
    site.cluster.primary.crash()
    time.sleep(OUTAGE_S / 3)
    expect(max(load.confirmed) < first, "a send was confirmed during the outage")
    site.cluster.fail_over()
    pause = load.measure_pause(lambda: None)
    summary = load.finish()
    time.sleep(GRACE_S + 5)
    leases = waybill(site.log_address(), "lease", "list", "--group", scene.group)["leases"]
    expect(len(leases) == 1, f"the job's leases are {leases}")
    scene.client.call("release", name="c")
    scene.wait_until_done()
    runs = bodies(scene.client.events("c"))
    expect(runs == ["job"] and not scene.dead_letters(), f"a dead letter, or the runs {runs}")
    return f"{summary}; {backends} backends; resumed after {pause:.1f} s"


def fast_owner(site: Site) -> str:
    """The seals of a successor catch an owner that puts chunks as fast as it can."""
    old, new = site.broker(), site.broker()
    old.start()
    site.admin.create_topic("waybill-bench")
    site.announced = old.address
    load = ["--endpoint", site.sidecar("sidecar").endpoint, "--duration", f"{LIMIT_S}s"]
    site.process([BIN / "waybill", "bench", "send", "--in-flight", 4, "--size", 64, *load])
    time.sleep(TAIL_S)
    chunks = old.metrics()["waybill_objects_chunks_total"]
    expect(chunks > 5 * TAIL_S, f"only {chunks} chunks: the load is not running")
    new.start()
    wait_for("the fence is noticed", LIMIT_S, lambda: not old.hosted())
    expect(new.wait_until_host()["epoch"] == 2, "the first attempt to seal has failed")
    seconds = new.metrics()["waybill_objects_acquire_seconds"]
    return f"acquired in {seconds:.1f} s, after {chunks:.0f} chunks"
