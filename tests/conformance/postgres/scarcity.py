"""Connections, logins and space are scarce."""

import contextlib
import os
import socket
import subprocess
import threading
import time

import postgres
import pytest
from confirmed import connect, receive, succeed
from database import BACKENDS, Site
from deployment import LIMIT_S, MIB, SMALL, Broker
from house import expect, remoting, wait_for
from waits import request

RESUME_S = 10
FAULT_S = 12
BODY = bytes(200_000)


class Relay:
    """A TCP proxy before the primary. The connections in `forgotten` stay open and silent."""

    def __init__(self, site: Site) -> None:
        self.site, self.accepted, self.forgotten = site, 0, range(0)
        self.listener = site.stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        site.stack.callback(self.listener.shutdown, socket.SHUT_RDWR)
        self.url = f"postgres://127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            while near := self.listener.accept()[0]:
                far = socket.create_connection(("127.0.0.1", self.site.cluster.primary.port))
                for ends in ((near, far), (far, near)):
                    self.site.stack.enter_context(ends[0])
                    arguments = (*ends, self.accepted)
                    threading.Thread(target=self.pump, args=arguments, daemon=True).start()
                self.accepted += 1

    def pump(self, source: socket.socket, sink: socket.socket, number: int) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(MIB):
                if number not in self.forgotten:
                    sink.sendall(data)
            sink.shutdown(socket.SHUT_RDWR)


def start(site: Site, **settings: object) -> Broker:
    broker = site.broker(**SMALL, **settings)
    broker.start()
    site.admin.create_topic("jobs", drops=True)
    complete = "SELECT 1 FROM waybill_objects WHERE name LIKE '%/reserve/7'"
    wait_for("the reserve is stored", LIMIT_S, lambda: site.sql(complete), every=0.5)
    return broker


def expect_resumption(site: Site) -> str:
    began = time.monotonic()
    site.admin.send("jobs", "resumed", b"resumed")
    pause = time.monotonic() - began
    expect(pause < RESUME_S, f"sends resume after {pause:.1f} s")
    return f"resumed after {pause:.1f} s"


def login_storm(site: Site) -> str:
    """Logins stay rare while they are refused, and while they succeed but all puts fail."""
    relay, notes = Relay(site), []
    start(site, objectStoreUrl=relay.url)
    read_only = "ALTER SYSTEM SET default_transaction_read_only = {}; SELECT pg_reload_conf()"
    alter = "ALTER TABLE waybill_objects"
    for fault, cure in (
        (read_only.format("on"), read_only.format("off")),
        (f"{alter} ADD CONSTRAINT no CHECK (false) NOT VALID", f"{alter} DROP CONSTRAINT no"),
    ):
        site.sql(fault)
        before = relay.accepted
        time.sleep(FAULT_S)
        logins = relay.accepted - before
        expect(logins < 2 * FAULT_S, f"{logins} logins in {FAULT_S} s")
        site.sql(cure)
        notes.append(f"{logins} logins, {expect_resumption(site)}")
    return "; ".join(notes)


def forgetful_proxy(site: Site) -> str:
    """All connections fall silent, while the same server answers new ones."""
    relay = Relay(site)
    start(site, objectStoreUrl=relay.url)
    relay.forgotten = range(relay.accepted)
    return expect_resumption(site)


def few_connections(site: Site) -> str:
    """A stall takes no more connections than the key allows, and one connection is enough."""
    broker = start(site, postgresConnections=3)
    stall = f"BEGIN; LOCK waybill_objects; SELECT pg_sleep({FAULT_S});"
    count = int(site.sql(f"{stall} SELECT count(*) {BACKENDS}; COMMIT"))
    expect(count <= 3, f"{count} backends")
    broker.destroy()
    site.sql(f"ALTER ROLE {postgres.USER} CONNECTION LIMIT 1")
    del broker.settings["postgresConnections"]
    broker.start()
    return expect_resumption(site)


def flood(site: Site, broker: Broker, cause: str) -> int:
    """Sends until that is refused for the cause. Receives and acks must then go on."""
    client = connect(site, site.sidecar("sidecar").endpoint, "work")
    for _ in range(300):
        succeed(client.send(client.message("work")))
    send = (broker, remoting.SEND_MESSAGE_V2, remoting.send_header("jobs", "flood"), BODY)
    wait_for("sends stop", LIMIT_S, lambda: cause in (request(*send).remark or ""))
    left = 300
    while left:
        for message in wait_for("jobs arrive", LIMIT_S, lambda: receive(client, "work")):
            succeed(client.ack("work", "work", message.system_properties.receipt_handle))
            left -= 1
    return int(site.sql("SELECT pg_total_relation_size('waybill_objects')")) // MIB


def table_limit(site: Site) -> str:
    """An open transaction bloats the table of a small log. Sends stop until it ends."""
    broker = start(site, logBytesMax=32 * MIB, postgresBytesMax=48 * MIB)
    expect(not broker.has_logged("has no limit"), "a needless warning")
    command = ["psql", "-Xqp", str(site.cluster.primary.port), postgres.USER]
    options = site.cluster.context | {"stdin": subprocess.PIPE, "bufsize": 0}
    with subprocess.Popen(command, **options) as psql:
        psql.stdin.write(b"BEGIN; CREATE TABLE pending ();\n")
        size = flood(site, broker, "postgresBytesMax")
    expect(size < 80, f"the table has {size} MiB")
    site.admin.send("jobs", "resumed", BODY)
    return f"{size} MiB"


def largest_first(site: Site) -> str:
    """At the table's limit the flood is refused, and a small topic only a quarter beyond it."""
    broker = start(site, postgresBytesMax=64 * MIB)
    site.admin.create_topic("small")

    def refusal(topic: str, body: bytes = b"job") -> str:
        header = remoting.send_header(topic, "id")
        return request(broker, remoting.SEND_MESSAGE_V2, header, body).remark or ""

    for number in range(100):
        site.admin.send("jobs", str(number), BODY)
    # The server's statistics lag, so a faster flood would overrun so small a limit.
    wait_for("the flood stops", 300, lambda: "topic jobs is" in refusal("jobs", BODY), every=0.25)
    for _ in range(20):
        refusal("jobs", BODY)
        expect("postgresBytesMax" not in refusal("small"), "the small topic is refused")
        time.sleep(0.25)
    site.sql(f"""INSERT INTO waybill_objects
        SELECT 'other/' || n, repeat('x', {MIB})::bytea FROM generate_series(1, 40) n""")
    wait_for("all sends stop", LIMIT_S, lambda: "the table has" in refusal("small"), every=0.25)
    return ""


def full_disk(site: Site) -> str:
    """Without any limit, a backlog fills the table's disk. Acks go on, and a limit cures it."""
    (disk := site.cluster.folder / "disk").mkdir()
    options = f"size=60m,mode=700,uid={site.cluster.context.get('user', os.getuid())}"
    if subprocess.run(["mount", "-t", "tmpfs", "-o", options, "none", disk]).returncode:
        pytest.skip("no right to mount a disk")
    site.stack.callback(subprocess.run, ["umount", "-l", disk])
    # A standby on this machine would use the same directory.
    site.cluster.standby.crash()
    site.cluster.primary.set("synchronous_standby_names", "")
    site.sql(f"""CREATE TABLESPACE small OWNER {postgres.USER} LOCATION '{disk}';
        ALTER ROLE {postgres.USER} SET default_tablespace = small""")
    broker = start(site, objectStoreReplication="none")
    expect(broker.has_logged("WARN", "has no limit"), "no warning")
    flood(site, broker, "rejects puts")
    broker.destroy()
    broker.settings["logBytesMax"] = 8 * MIB
    broker.start()
    for number in range(100):
        site.admin.send("jobs", str(number), BODY)
    return ""
