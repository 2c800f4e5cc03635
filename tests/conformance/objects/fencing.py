"""Two brokers that do not know each other open one log. The bucket shows who may confirm."""

import contextlib
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

from confirmed import HOUR_S, OK, connect, expect_same_leases, lease, succeed
from deployment import LIMIT_S, SEAL_BYTES, SERVICE_NOT_AVAILABLE, SMALL, Deployment
from house import expect, remoting, wait_for
from steps import waybill
from store_proxy import Faults

NAME, SENDERS = "fence", 4
PULL_MESSAGE, GET_MAX_OFFSET = 11, 30
KEEP = Faults(put_delay_s=0.03, keep_chunks=True)


def read_first_epoch(site: Deployment) -> bytes:
    """Returns the chunks below the first seal, which must have no gap."""
    sizes = site.objects(f"log/{1:020}/")
    chunks = list(itertools.takewhile(lambda key: sizes[key] != SEAL_BYTES, sizes))
    expect(len(chunks) < len(sizes), "the first epoch has no seal")
    numbers = [int(key.rpartition("/")[2]) for key in sizes][: len(chunks) + 1]
    expect(numbers == list(range(1, numbers[-1] + 1)), f"a gap in {numbers}")
    return b"".join(site.bucket.request("GET", key) for key in chunks)


def busy_owner(site: Deployment) -> str:
    """Every send that the old owner confirms is in a chunk below the seal."""
    old, new = site.broker(**SMALL), site.broker(**SMALL)
    site.inject(KEEP)
    old.start()
    site.admin.create_topic(NAME)
    numbers, confirmed, opened = itertools.count(), [], threading.Event()
    site.stack.callback(opened.set)

    def send() -> None:
        too_late = False
        while not too_late:
            too_late, body = opened.wait(0.02), f"<message {next(numbers)}>"
            with contextlib.suppress(remoting.RemotingError, OSError):
                header = remoting.send_header(NAME, body)
                remoting.call(old.address, remoting.SEND_MESSAGE_V2, header, body.encode())
                confirmed.append(body.encode())
                expect(not too_late, "the old owner confirmed a send after the new one was ready")

    pool = ThreadPoolExecutor(SENDERS)
    senders = [pool.submit(send) for _ in range(SENDERS)]
    wait_for("sends are confirmed", LIMIT_S, lambda: len(confirmed) >= 20)
    new.start()
    opened.set()
    for sender in senders:
        sender.result()
    stored = read_first_epoch(site)
    missing = [body for body in confirmed if body not in stored]
    expect(not missing, f"confirmed, but not below the seal: {missing}")
    expect(len(site.objects("epoch/")) == 2, "the old owner claimed the log again")
    return f"{len(confirmed)} confirmed sends are below the seal"


def unaware_reader(site: Deployment) -> str:
    """An owner that cannot put, and so never meets the seal, answers no pull or query."""
    old, new = site.broker(**SMALL), site.broker(**SMALL)
    old.start()
    site.admin.create_topic(NAME, queues=1)
    site.admin.send(NAME, "one", b"one")
    header = {"consumerGroup": "TOOLS_CONSUMER", "topic": NAME, "queueId": 0, "queueOffset": 0}
    header |= {"maxMsgNums": 32, "sysFlag": 4, "subscription": "*"}

    def read(address: str) -> list[int]:
        with remoting.Connection(*address.split(":"), LIMIT_S) as link:
            return [link.request(code, header).code for code in (PULL_MESSAGE, GET_MAX_OFFSET)]

    old.proxy.faults = Faults(put_delay_s=HOUR_S)
    wait_for("the owner answers", LIMIT_S, lambda: set(read(old.address)) == {remoting.SUCCESS})
    new.start()
    codes = read(old.address)
    expect(set(codes) == {SERVICE_NOT_AVAILABLE}, f"pull and query got {codes}")
    return ""


def unaware_owner(site: Deployment) -> str:
    """An owner that has not met the seal yet confirms no send, lease, ack or extension."""
    old = site.broker(**SMALL, ownerHeartbeat=60_000, takeoverAfter=0)
    old.start()
    client = connect(site, site.sidecar("sidecar").endpoint, NAME)
    first, second = lease(client, NAME), lease(client, NAME)
    succeed(client.send(client.message(NAME)))
    leases = waybill(old.address, "lease", "list")["leases"]
    new = site.broker(**SMALL)
    new.start()
    # All four requests then arrive before the first put is rejected.
    old.proxy.faults = Faults(put_delay_s=1)
    client.patience_s = 0
    calls = [
        lambda: client.send(client.message(NAME)).status,
        lambda: client.receive(NAME, NAME, deadline_s=LIMIT_S)[0],
        lambda: client.ack(NAME, NAME, first).status,
        lambda: client.change(NAME, NAME, second, 2 * HOUR_S).status,
    ]
    with ThreadPoolExecutor(len(calls)) as pool:
        codes = list(pool.map(lambda call: call().code, calls))
    expect(OK not in codes, f"send, receive, ack and extension got {codes}")
    expect(SEAL_BYTES in site.objects(f"log/{1:020}/").values(), "the first epoch has no seal")
    expect_same_leases(leases, waybill(new.address, "lease", "list")["leases"])
    return f"send, receive, ack and extension got {codes}"
