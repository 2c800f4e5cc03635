"""Each committed row gives exactly one job, and no other row gives any, whatever fails."""

import contextlib
import itertools
import json
import random
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from harness import LIMIT_S, command, ports, servers
from harness.waiting import until
from outbox_site import Shop, running_cluster
from pooler import Pooler

WRITERS = 3
QUICK = ["kill", "crash", "freeze", "failover", "kill"]
LONG = [*["kill", "freeze", "kill", "crash", "long_freeze"] * 4, "failover"] * 3
SEND = "select waybill.send(%s, 'f', %s, %s)"
SENDING = """select 1 from pg_locks where locktype = 'advisory' and granted"""


class History:
    def __init__(self, stack, folder, cluster, brokers):
        settings = {"mappedFileSizeCommitLog": 16 << 20, "autoCreateTopicEnable": True}
        settings["autoCreateSubscriptionGroup"] = True
        places = {f"broker-{number}": ports.address() for number in range(brokers)}
        addresses = ";".join(places.values())
        settings["clusterBrokers"] = addresses
        self.brokers = [
            stack.enter_context(servers.broker(folder / name, place, brokerName=name, **settings))
            for name, place in places.items()
        ]
        self.sidecar = stack.enter_context(servers.sidecar(folder, addresses))
        self.shop = Shop(stack, folder, cluster, self.sidecar.address)
        self.shop.install()
        self.shop.sql("create table orders (id text, queue text, writer int, number int)")
        self.shop.queue("plain")
        self.shop.queue("ordered", ordered=True)
        self.pooled = Pooler(self.shop, "transaction").url
        # The second relay finds the primary itself.
        self.urls = [self.pooled, cluster.url]
        self.relays = [self.start_relay(url) for url in self.urls]
        self.random = random.Random(1)
        self.commits = 0
        self.ending = threading.Event()

    def start_relay(self, url):
        return self.shop.relay(url, PGPASSWORD=self.shop.cluster.password)

    def write(self, writer):
        """Commits, rolls back, and rolls back to savepoints. The table `orders` has the truth."""
        chance, numbers = random.Random(writer), itertools.count()

        def order(connection):
            queue, number = chance.choice(["plain", "ordered"]), next(numbers)
            options = {"messageGroup": str(writer)} if queue == "ordered" else {}
            values = queue, writer, number, queue, json.dumps({"n": number}), json.dumps(options)
            insert = "insert into orders (queue, writer, number, id) values (%s, %s, %s, ({}))"
            connection.execute(insert.format(SEND), values)

        login = {"password": self.shop.cluster.password, "prepare_threshold": None}
        while not self.ending.wait(0.05):
            with (
                contextlib.suppress(psycopg.OperationalError),
                psycopg.connect(self.pooled, autocommit=True, **login) as connection,
            ):
                while not self.ending.wait(0.03):
                    with connection.transaction(force_rollback=chance.random() < 0.2):
                        for _ in range(chance.randint(1, 5)):
                            with connection.transaction(force_rollback=chance.random() < 0.2):
                                order(connection)
                    self.commits += 1

    def go_on(self):
        goal = self.commits + 10
        until("commits go on", lambda: self.commits >= goal)

    def go_on_sending(self):
        (newest,) = self.shop.sql("select max(number) from waybill.outbox")
        older = "select 1 from waybill.outbox where number <= %s limit 1"
        until("the backlog is sent", lambda: not self.shop.sql(older, newest or 0))

    @contextlib.contextmanager
    def in_mid_batch(self):
        """Yields the index of the relay that has sent a batch, which Waybill stores afterwards."""
        index = self.random.randrange(2)
        other = self.relays[1 - index]
        command.kill(other.process)
        self.relays[index].wait_ready()
        self.sidecar.process.send_signal(signal.SIGSTOP)
        try:
            self.go_on()
            until("a relay is sending", lambda: self.shop.sql(SENDING))
            yield index
        finally:
            self.sidecar.process.send_signal(signal.SIGCONT)
        self.relays[1 - index] = self.start_relay(self.urls[1 - index])

    def kill(self):
        with self.in_mid_batch() as index:
            command.kill(self.relays[index].process)
        self.relays[index] = self.start_relay(self.urls[index])

    def freeze(self, meanwhile=None):
        with self.in_mid_batch() as index:
            self.relays[index].process.send_signal(signal.SIGSTOP)
        (meanwhile or self.go_on)()
        self.relays[index].process.send_signal(signal.SIGCONT)

    def long_freeze(self):
        self.freeze(self.go_on_sending)

    def crash(self):
        nodes = [self.random.choice(self.brokers), self.sidecar]
        for node in nodes:
            node.kill()
        self.go_on()
        for node in nodes:
            node.start()

    def failover(self):
        self.shop.cluster.fail_over()


@pytest.mark.parametrize(
    ("faults", "brokers"),
    [pytest.param(QUICK, 1, id="quick"), pytest.param(LONG, 3, id="long", marks=pytest.mark.soak)],
)
def test_history(folder, stack, faults, brokers):
    history = History(stack, folder, stack.enter_context(running_cluster()), brokers)
    shop = history.shop
    readers = {queue: shop.reader(queue) for queue in ("plain", "ordered")}
    with ThreadPoolExecutor(WRITERS) as pool:
        writers = [pool.submit(history.write, writer) for writer in range(WRITERS)]
        try:
            for fault in faults:
                history.go_on()
                history.go_on_sending()
                getattr(history, fault)()
            history.go_on()
        finally:
            history.ending.set()
        for writer in writers:
            writer.result(LIMIT_S)
    shop.wait_empty()
    assert shop.outbox("status")["queues"] == []
    for queue, read in readers.items():
        committed = shop.sql("select id from orders where queue = %s", queue)
        assert len(committed) > 20
        assert sorted(job["messageId"] for job in read()) == sorted(committed)
        print(f"{queue}: {len(committed)} committed rows, each with one job")
    for writer in map(str, range(WRITERS)):
        own = (job for job in readers["ordered"]() if job["messageGroup"] == writer)
        numbers = [json.loads(job["body"])["n"] for job in own]
        assert numbers == sorted(numbers)
