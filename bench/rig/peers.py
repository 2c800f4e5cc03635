"""The servers that are measured. Each is a few processes on free loopback ports, stopped by their ids."""

import contextlib
import dataclasses
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import time

from rig import paths, usage

os.environ["WAYBILL_BIN_DIR"] = str(paths.RELEASE)
import remoting  # noqa: E402
import servers  # noqa: E402
from apache import PATIENT as PATIENT, Apache  # noqa: E402

QUEUES = 8
# What a Proxy with `brokerRef` sets in its sidecars, and `standalone` in its own.
PROXY = {"enableBatchAck": True, "enableBatchChangeInvisibleTime": True}
ROUTE_LIMIT_S = 60
# A name server forgets brokers after two minutes, and notices that within seconds of being resumed.
LONG_PAUSE_S, FORGETTING_S = 60, 6
# MiB. Under load the heaps are fixed, as in Apache's own scripts: a growing heap costs it throughput.
APACHE_HEAPS = {"broker": 2048, "proxy": 1024}


class Peer:
    """A running server: what to call it, where clients connect, its processes by name, who takes topics, where its counters are."""

    def __init__(self, name, endpoint, pids, admin, metrics=None):
        self.name, self.endpoint, self.pids, self.admin, self.metrics = name, endpoint, pids, remoting.Admin(admin), metrics
        self.topics, self.routes_unsure_until = set(), 0.0
        # How the load generator is started and pointed at it, and the topics that it has emptied.
        self.generator, self.at, self.drained = [str(paths.RELEASE / "waybill")], ["--endpoint", endpoint], set()
        self.queues = QUEUES

    @property
    def is_apache(self):
        """Whether it has a JIT compiler and a name server."""
        return self.name == "Apache"

    def resumed(self, paused_s):
        """Notes the end of a pause."""
        if self.is_apache and paused_s > LONG_PAUSE_S:
            self.routes_unsure_until = time.monotonic() + FORGETTING_S

    def await_routes(self):
        """Waits until Apache's name server knows all topics, and is not about to forget them."""
        if self.is_apache:
            time.sleep(max(0, self.routes_unsure_until - time.monotonic()))
            for topic in self.topics:
                self.await_route(topic)

    def create(self, topic, group=None, message_type="NORMAL", **group_settings):
        """Creates a topic, and a group, and waits until the name server knows."""
        self.admin.create_topic(topic, message_type, queues=self.queues)
        self.topics.add(topic)
        if group:
            self.admin.create_group(group, **group_settings)
        self.await_route(topic)

    def await_route(self, topic):
        """Waits until the name server knows the topic. One that stood still for two minutes has forgotten its brokers until they register again."""
        end = time.monotonic() + ROUTE_LIMIT_S
        while not self.admin.topic_routed(topic):
            if time.monotonic() > end:
                raise TimeoutError(f"{self.name} has no route for {topic} after {ROUTE_LIMIT_S} s")
            time.sleep(0.1)


class Server(servers.Server):
    """A server in a session of its own."""

    def __init__(self, name, arguments, folder, programs=paths.RELEASE):
        self.name, self.log = name, pathlib.Path(folder) / f"{name}.log"
        with open(self.log, "wb") as log:
            self.process = subprocess.Popen([programs / name, *map(str, arguments)], stdin=subprocess.DEVNULL,
                                            stdout=subprocess.PIPE, stderr=log, text=True, start_new_session=True)
        usage.go_first(self.process.pid)


@dataclasses.dataclass
class Pair:
    """A broker and a sidecar that were started and may not be ready yet."""

    broker: Server
    sidecar: Server
    remoting_at: str
    endpoint: str
    admins: tuple

    def ready(self):
        """Waits until both can serve."""
        for program, admin in zip((self.broker, self.sidecar), self.admins):
            program.wait_ready(admin)
        pids = {"broker": self.broker.process.pid, "sidecar": self.sidecar.process.pid}
        return Peer("Waybill", self.endpoint, pids, self.remoting_at)


@contextlib.contextmanager
def start_pair(folder, flush, auto_create=False, settings=None, programs=paths.RELEASE):
    """Starts broker and sidecar, two processes that speak over TCP, at once, and waits for neither. `settings`: the sidecar's."""
    remoting_at, broker_admin, endpoint, sidecar_admin = (f"127.0.0.1:{port}" for port in servers.free_ports(4))
    config = pathlib.Path(folder) / "sidecar.yaml"
    config.write_text(json.dumps(PROXY if settings is None else settings))
    broker = start_broker(folder, flush, remoting_at, broker_admin, auto_create, programs)
    with servers.stopping(broker):
        sidecar = Server("waybill-sidecar", ["--config", config, "--namesrv-addr", remoting_at, "--listen", endpoint,
                                                     "--admin-listen", sidecar_admin], folder, programs)
        with servers.stopping(sidecar):
            yield Pair(broker, sidecar, remoting_at, endpoint, (broker_admin, sidecar_admin))


def start_broker(folder, flush, at, admin, auto_create=False, programs=paths.RELEASE):
    """Starts a broker and does not wait for it."""
    config = pathlib.Path(folder) / "broker.json"
    # As many leases as a stage likes, which is Apache's default.
    config.write_text(json.dumps({"autoCreateTopicEnable": auto_create, "autoCreateSubscriptionGroup": auto_create,
                                  "popInflightMessageThreshold": 0, "popPollingSize": 100_000}))
    return Server("waybill-broker", ["--config", config, "--store", f"{folder}/data", "--listen", at, "--admin-listen", admin,
                                     "--host", "127.0.0.1", "--flush", flush], folder, programs)


@contextlib.contextmanager
def broker(name, flush, within=None, programs=paths.RELEASE):
    """A broker alone, its data in a new folder within a given one."""
    at, admin = (f"127.0.0.1:{port}" for port in servers.free_ports(2))
    with tempfile.TemporaryDirectory(prefix="waybill-bench-", dir=within) as folder:
        server = start_broker(folder, flush, at, admin, programs=programs)
        with servers.stopping(server):
            server.wait_ready(admin)
            yield Peer(name, at, {"broker": server.process.pid}, at, admin)


@contextlib.contextmanager
def waybill(flush, settings=None, programs=paths.RELEASE):
    """Broker and sidecar, two processes. `settings`: the sidecar's."""
    with tempfile.TemporaryDirectory(prefix="waybill-bench-") as folder, start_pair(folder, flush, settings=settings, programs=programs) as pair:
        yield pair.ready()


@contextlib.contextmanager
def standalone(flush, settings=None):
    """Broker and sidecar in one process. `settings`: the sidecar's."""
    with servers.standalone("--flush", flush, settings=settings, kind=Server) as state:
        yield Peer("Waybill standalone", state["endpoint"], {"standalone": state["pid"]}, state["broker"])


@contextlib.contextmanager
def apache(flush, pop, fixed_heaps=True, broker_set=None):
    """Apache RocketMQ 5.5.1: name server, broker, cluster-mode proxy."""
    with Apache(flush=flush, pop=pop, heaps=APACHE_HEAPS, fixed_heaps=fixed_heaps, broker_set=broker_set) as a:
        for pid in a.pids.values():
            usage.go_first(pid)
        yield Peer("Apache", a.endpoint, dict(a.pids), a.namesrv)


@contextlib.contextmanager
def apache_broker(pop="rocksdb", broker_set=None):
    """Apache RocketMQ 5.5.1's broker as it comes, its leases in RocksDB or as `pop` says; and a name server, whose work is not looked at."""
    running = Apache(pop=pop, heaps=APACHE_HEAPS, fixed_heaps=True, broker_set=broker_set)
    try:
        running.up(proxy=False)
        usage.go_first(running.pids["broker"])
        yield Peer("Apache", running.namesrv, {"broker": running.pids["broker"]}, running.namesrv)
    finally:
        running.down()


def build(is_guided):
    """Builds what is measured, with or without a profile."""
    subprocess.run([paths.ROOT / "scripts" / "pgo"], env=os.environ | {"WAYBILL_PGO": "on" if is_guided else "off"},
                   check=True, stdin=subprocess.DEVNULL, stdout=sys.stderr)


def build_instructions(profile):
    """Builds what callgrind counts."""
    # The gates of `debug` are those of `make build`, and a package alone has other features.
    selection = ["--release", "-p", "waybill-broker"] if profile == "release" else ["--workspace"]
    cargo(*selection, "--example", "instructions")


def cargo(*arguments):
    """Builds something."""
    subprocess.run(["cargo", "build", "--locked", *arguments], cwd=paths.ROOT, check=True, stdin=subprocess.DEVNULL, stdout=sys.stderr)
