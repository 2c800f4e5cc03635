"""The wait of a commit for its standby is broken off. PostgreSQL then shows that commit."""

import contextlib
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import postgres
from database import BACKENDS, Site
from deployment import LIMIT_S, SERVICE_NOT_AVAILABLE, SMALL, Broker
from fencing import PULL_MESSAGE
from house import expect, remoting, wait_for

NAME = "waits"
WAITING = f"{BACKENDS} AND wait_event = 'SyncRep'"
SAFE, UNSAFE = b"<replicated>", b"<on the primary alone>"
# Longer than the broker's longest pause before a repeat.
REPEATS_S = 3


def cancel(site: Site) -> None:
    site.sql(f"SELECT pg_cancel_backend(pid) {WAITING}")


def terminate(site: Site) -> None:
    site.sql(f"SELECT pg_terminate_backend(pid) {WAITING}")


def restart(site: Site) -> None:
    if not is_shown(site):
        site.cluster.primary.crash()
        site.cluster.primary.start()


def give_up_standby(site: Site) -> None:
    """As a failover manager does that prefers availability, a while after the standby's loss."""
    time.sleep(0.5)
    site.cluster.primary.set("synchronous_standby_names", "")


def is_shown(site: Site) -> bool:
    query = f"SELECT 1 FROM waybill_objects WHERE position('{UNSAFE.decode()}' IN bytes) > 0"
    return bool(site.sql(query))


def request(broker: Broker, code: int, header: object, body: bytes = b"") -> remoting.Frame:
    with remoting.Connection(*broker.address.split(":"), LIMIT_S) as link:
        return link.request(code, header, body)


def pull(broker: Broker) -> remoting.Frame:
    header = {"consumerGroup": "TOOLS_CONSUMER", "topic": NAME, "queueId": 0, "queueOffset": 0}
    header |= {"maxMsgNums": 32, "sysFlag": 4, "subscription": "*"}
    return request(broker, PULL_MESSAGE, header)


def is_confirmed(broker: Broker) -> bool:
    with contextlib.suppress(remoting.RemotingError, OSError):
        header = remoting.send_header(NAME, "unsafe")
        return request(broker, remoting.SEND_MESSAGE_V2, header, UNSAFE).code == remoting.SUCCESS
    return False


def broken_wait(site: Site, disturb: Callable[[Site], None]) -> str:
    """No send is confirmed and no pull answered. After the failover, nothing confirmed is lost."""
    for setting in ("synchronous_commit = off", "client_min_messages = error"):
        site.sql(f"ALTER ROLE {postgres.USER} SET {setting}")
    # A waiting heartbeat would have the send refused before it reaches the database.
    broker = site.broker(**SMALL, ownerHeartbeat=60_000, takeoverAfter=0)
    broker.start()
    site.admin.create_topic(NAME, queues=1)
    site.admin.send(NAME, "safe", SAFE)
    site.cluster.standby.crash()
    pool = ThreadPoolExecutor(2)
    sending = pool.submit(is_confirmed, broker)
    wait_for("a commit waits", LIMIT_S, lambda: site.sql(f"SELECT 1 {WAITING}"))
    wait_for("the commit is shown", LIMIT_S, lambda: disturb(site) or is_shown(site))
    pulling, end = pool.submit(pull, broker), time.monotonic() + REPEATS_S
    while time.monotonic() < end or not pulling.done():
        disturb(site)
        time.sleep(0.3)

    broker.destroy()
    site.cluster.fail_over()
    broker.start()
    stored = wait_for("a pull is answered", LIMIT_S, lambda: pull(broker).body)
    expect(SAFE in stored and UNSAFE not in stored, f"the log has {stored!r}")
    expect(not sending.result(), "a send was confirmed, and the failover has lost it")
    code = pulling.result().code
    expect(code == SERVICE_NOT_AVAILABLE, f"a pull got code {code} without a standby")
    return ""
