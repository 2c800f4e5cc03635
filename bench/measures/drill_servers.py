"""The servers of the drill. Each listens on loopback, and restarts with its port and its data."""

import contextlib
import dataclasses
import socket
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

from measures import job_queues
from rig import paths, usage

import servers
from harness import command, ports
from harness.waiting import until

CACHE = paths.ROOT / ".cache" / "drill"
INSTALL = """python3 -m venv venv
venv/bin/pip install -q temporalio==1.38.0
micromamba create --quiet --yes --prefix "$PWD/servers" --override-channels --channel conda-forge \
    temporalio-cli=1.7.0 rabbitmq-server=4.2.5"""
BIN, HOST = CACHE / "servers/bin", "127.0.0.1"

Process = subprocess.Popen[str]


@dataclasses.dataclass
class Site:
    """The folder, the ports and the processes of one cell."""

    stack: contextlib.ExitStack
    folder: Path
    port: int = dataclasses.field(default_factory=ports.port)
    inner_port: int = dataclasses.field(default_factory=ports.port)

    def start(self, name: str, *words: object, **options: Any) -> Process:
        """Starts a program that ends with the cell."""
        with open(self.folder / f"{name}.log", "a") as log:
            running = command.running(*words, cwd=self.folder, stdout=log, stderr=log, **options)
            process: Process = self.stack.enter_context(running)
        usage.go_first(process.pid)
        return process


def await_port(port: int) -> None:
    def connect() -> socket.socket:
        return socket.create_connection((HOST, port), timeout=5)

    until("the server listens", connect, ignoring=(OSError,)).close()


def waybill(site: Site) -> Process:
    options = f"""standalone --no-console --listen {HOST}:{site.port} --admin-listen {HOST}:0
        --broker-listen {HOST}:{site.inner_port}"""
    return site.start("server", servers.BIN / "waybill", *options.split())


def redis(site: Site) -> Process:
    words = f"redis-server --bind {HOST} --port {site.port} --appendonly yes --appendfsync always"
    return site.start("server", *words.split(), executable=job_queues.redis_program())


def temporal(site: Site) -> Process:
    options = f"server start-dev --headless --ip {HOST} --port {site.port} --db-filename state.db"
    # The server would otherwise ask its makers for a newer version.
    options += " --dynamic-config-value frontend.enableServerVersionCheck=false"
    variables = {"HOME": str(site.folder), "TEMPORAL_VERSION_CHECK_DISABLED": "1"}
    return site.start("server", BIN / "temporal", *options.split(), env=variables)


def rabbitmq(site: Site) -> Process:
    # Erlang would otherwise leave a port mapper running, on all interfaces.
    mapper = ports.port()
    site.start("epmd", BIN / "epmd", "-address", HOST, "-port", mapper)
    await_port(mapper)
    variables = {
        "HOME": str(site.folder),
        "PATH": f"{BIN}:/usr/bin:/bin",
        "ERL_EPMD_PORT": str(mapper),
        "ERL_FLAGS": "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1}",
        "RABBITMQ_NODENAME": "drill@localhost",
        "RABBITMQ_NODE_IP_ADDRESS": HOST,
        "RABBITMQ_NODE_PORT": str(site.port),
        "RABBITMQ_DIST_PORT": str(site.inner_port),
        "RABBITMQ_MNESIA_BASE": f"{site.folder}/data",
        "RABBITMQ_LOG_BASE": str(site.folder),
        "RABBITMQ_ENABLED_PLUGINS_FILE": f"{site.folder}/plugins",
    }
    return site.start("server", BIN.parent / "lib/rabbitmq/sbin/rabbitmq-server", env=variables)


Server = Callable[[Site], Process]
