"""PgBouncer on loopback. Like CloudNativePG's Pooler, it drops the `options` of a login."""

import contextlib
import os
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Protocol

import postgres
import pytest
from servers import free_ports
from stages import ROOT

UNPACKED = ROOT / ".cache/tools/pgbouncer/usr"


class Site(Protocol):
    cluster: postgres.Cluster
    folder: Path
    stack: contextlib.ExitStack


class Pooler:
    """Follows the primary through failovers, and ends with the site."""

    def __init__(self, site: Site, mode: str, **settings: object) -> None:
        program = shutil.which("pgbouncer", path=f"{os.environ['PATH']}:{UNPACKED}/sbin")
        if not program:
            pytest.skip("PgBouncer is missing: install it, or run scripts/setup on Debian")
        self.cluster, [port] = site.cluster, free_ports(1)
        self.url = f"postgres://{postgres.USER}@127.0.0.1:{port}/{postgres.USER}"
        self.file, users = self.cluster.folder / f"{port}.ini", self.cluster.folder / "users"
        users.write_text(f'"{postgres.USER}" "{self.cluster.password}"\n')
        self.settings = {
            "listen_addr": "127.0.0.1",
            "listen_port": port,
            "unix_socket_dir": "",
            "auth_type": "scram-sha-256",
            "auth_file": users,
            "pool_mode": mode,
            "ignore_startup_parameters": "options",
            "server_login_retry": 1,
            # Consecutive transactions of a client then get different backends.
            "server_round_robin": 1,
        } | settings
        self.configure()
        command = [program, *(["-u", "nobody"] if postgres.unprivileged() else []), self.file]
        libraries = {"LD_LIBRARY_PATH": ":".join(map(str, UNPACKED.glob("lib/*-linux-*")))}
        with (site.folder / f"pgbouncer-{port}.log").open("w") as log:
            self.process = subprocess.Popen(command, stderr=log, env=libraries)
        site.stack.enter_context(self.process)
        site.stack.callback(self.process.kill)
        self.cluster.on_promotion.append(self.follow)
        postgres.wait_until("PgBouncer starts", lambda: self.cluster.run("psql", "-Xl", self.url))

    def configure(self) -> None:
        server = f"{postgres.USER} = host=127.0.0.1 port={self.cluster.primary.port}"
        settings = (f"{key} = {value}" for key, value in self.settings.items())
        self.file.write_text("\n".join(["[databases]", server, "[pgbouncer]", *settings, ""]))

    def follow(self) -> None:
        self.configure()
        self.process.send_signal(signal.SIGHUP)
