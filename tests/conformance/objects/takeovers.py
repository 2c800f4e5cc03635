"""A peer takes over the log of a broker that is lost, frozen, cut off or restarted."""

import itertools
import random
import signal
import threading
import time

import packages
from confirmed import Confirmed
from consumers import Consumers
from deployment import LIMIT_S, LOG, PEER, SEAL_BYTES, SMALL, Deployment
from harness import needs
from house import address, expect, remoting, wait_for
from steps import waybill
from store_proxy import LIKE_S3, Faults
from workload import Workload

TAKEOVER_S, PLANNED_S = 10, 2


def lost_zone(site: Deployment) -> str:
    """Every kind of confirmed operation outlives broker and volume, with the same handles."""
    owner, peer = site.start_pair(**SMALL)
    endpoint = site.sidecar("sidecar").endpoint
    checkpointed = Confirmed(site, endpoint, backlog=25)
    wait_for("a checkpoint is shipped", LIMIT_S, lambda: site.objects("part/"), every=0.5)
    recent = Confirmed(site, endpoint)
    began = time.monotonic()
    owner.destroy()
    hosted = peer.wait_until_host()
    seconds = time.monotonic() - began
    for confirmed in (checkpointed, recent):
        confirmed.verify(hosted["address"])
    listed = waybill(peer.address, "broker", "list")
    hosts = {log["name"]: log["host"] for log in listed["logs"]}
    expect(hosts == {LOG: PEER, PEER: PEER} and listed["unreachable"] == [LOG], str(listed))
    return site.judge("served after", [seconds], TAKEOVER_S)


def killed(site: Deployment, rounds: int = 1, kind: str = "python") -> str:
    """The owner is killed under load, and returns with an empty or a stale volume."""
    owner, _ = site.start_pair(**SMALL)
    load, pauses = Workload(site, kind), []
    for end in itertools.islice(itertools.cycle([owner.destroy, owner.kill]), rounds):
        time.sleep(random.uniform(0, 0.3))
        pauses.append(load.measure_pause(end))
        owner.start()
        load.wait_for_progress()
    return f"{load.finish()}; {site.judge(f'{rounds} × killed:', pauses, TAKEOVER_S)}"


def wait_for_cleanup(site: Deployment, epoch: int) -> None:
    def has_only_seals() -> bool:
        return set(site.objects(f"log/{epoch:020}/").values()) == {SEAL_BYTES}

    wait_for(f"only seals remain of epoch {epoch}", LIMIT_S, has_only_seals, every=0.5)


def stopped(site: Deployment, rounds: int = 1, kind: str = "python") -> str:
    """The owner is frozen under load until its peer serves and has cleaned up, then runs on."""
    owner, _ = site.start_pair(**SMALL)
    load, pauses, process = Workload(site, kind), [], owner.server.process
    for _ in range(rounds):
        time.sleep(random.uniform(0, 0.3))
        epoch = owner.wait_until_host()["epoch"]
        pauses.append(load.measure_pause(lambda: process.send_signal(signal.SIGSTOP)))
        wait_for_cleanup(site, epoch)
        process.send_signal(signal.SIGCONT)
        # The old owner may not have noticed its loss yet.
        taken = waybill(owner.address, "broker", "take", LOG)
        expect(taken["epoch"] > epoch + 1, f"the old owner of epoch {epoch} answered {taken}")
        load.wait_for_progress()
    fenced = owner.metrics()["waybill_broker_fenced_total"]
    expect(fenced >= rounds, f"the metric counts {fenced} of {rounds} fences")
    return f"{load.finish()}; {site.judge(f'{rounds} × stopped:', pauses, TAKEOVER_S)}"


def restarted(site: Deployment, rounds: int = 1) -> str:
    """A planned restart hands the log to the peer and back, without waiting for silence."""
    owner, peer = site.start_pair(**SMALL, takeoverAfter=0)
    load = Workload(site)
    pauses = [load.measure_pause(step) for step in [owner.stop, owner.start] * rounds]
    owner.wait_until_host()
    expect(not peer.hosted(), "the peer still serves the log")
    return f"{load.finish()}; {site.judge('pause', pauses, PLANNED_S)}"


def cut_off(site: Deployment) -> str:
    """Only the owner loses the object store. Its puts arrive late, and it gets its log back."""
    owner, _ = site.start_pair(**SMALL, handBackAfter=3000)
    load = Workload(site)
    pause = load.measure_pause(lambda: setattr(owner.proxy, "faults", Faults(stall=True)))
    site.inject(LIKE_S3)
    wait_for("the log returns", LIMIT_S, lambda: (owner.hosted() or {}).get("epoch", 0) > 2)
    load.wait_for_progress()
    return f"{load.finish()}; {site.judge('pause', [pause], TAKEOVER_S)}"


def slow_store(site: Deployment) -> str:
    """A dead owner is replaced even while every put takes seconds."""
    owner, peer = site.start_pair(**SMALL)
    site.inject(Faults(put_delay_s=3))
    owner.destroy()
    wait_for("the peer claims the log", LIMIT_S, lambda: len(site.objects("epoch/")) > 1, every=1)
    site.inject(LIKE_S3)
    peer.wait_until_host()
    return ""


def remoting_client(site: Deployment, direct: bool = False) -> str:
    """The Go remoting client follows the log, through the sidecar or by the peer's routes."""
    needs.programs("go")
    command, name, relay = packages.go(), "classic", address()
    owner, peer = site.start_pair(**SMALL)
    peer.configure(clusterBrokers=site.announced)
    site.admin.create_topic(name)
    site.admin.create_group(name)
    site.sidecar("sidecar", remotingListenPort=relay.rpartition(":")[2])
    name_server = peer.address if direct else relay
    wait_for("a route exists", LIMIT_S, lambda: remoting.Admin(peer.address).topic_routed(name))
    # Without an address, the client would look for its name server on the internet.
    variables = ["env", f"HOME={site.folder}", f"NAMESRV_ADDR={name_server}"]
    quiet = ["sh", "-c", 'exec "$@" 2>"$HOME/go.err"', "sh"]
    member = site.process([*variables, *quiet, *command, "member", name_server, name])
    lines: list[str] = []
    threading.Thread(target=lines.extend, args=[member.stdout], daemon=True).start()

    def pass_messages(label: str) -> None:
        sent = {f"{label}-{number}" for number in range(8)}
        for body in sent:
            site.admin.send(name, body, body.encode())
        wait_for(f"{sent} arrive", LIMIT_S, lambda: sent <= set("".join(lines).split()))

    pass_messages("before")
    began = time.monotonic()
    owner.destroy()
    site.admin.brokers = [peer.wait_until_host()["address"]]
    pass_messages("after")
    # A redelivery repeats its line: the client commits its offsets only every few seconds.
    expect(len({line for line in lines if line.startswith(LOG)}) == 16, f"received {lines}")
    # Without a sidecar, the client waits out its pull, and must refresh its routes.
    target_s = TAKEOVER_S + (35 if direct else 0)
    return site.judge("received again after", [time.monotonic() - began], target_s)


def remoting_consumers(site: Deployment) -> str:
    """Java's consumers of every kind go on through a sidecar, and run nothing twice."""
    needs.programs(*needs.JAVA)
    owner, peer = site.start_pair(**SMALL)
    relay, consumers = address(), Consumers()
    site.sidecar("sidecar", remotingListenPort=relay.rpartition(":")[2])
    for client in ("java4", "java5"):
        site.stack.enter_context(
            consumers.start(site.admin, client, ("sidecar", relay), site.folder)
        )
    consumers.settle(owner.address)
    owner.destroy()
    pauses = list(consumers.pauses(peer.wait_until_host()["address"]).values())
    owner.start()
    pauses += consumers.pauses(owner.wait_until_host()["address"]).values()
    # By then every client has sent a heartbeat, and has balanced its queues after it.
    time.sleep(52)
    expect(not consumers.repeated(), f"ran twice: {consumers.repeated()}")
    return site.judge("received again after", pauses, 5)
