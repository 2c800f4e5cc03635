"""An application's database with an outbox, its relays, and the jobs that Waybill has stored."""

import contextlib
import json
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import minio
import postgres
import psycopg
import pytest
from harness import LIMIT_S, command, ports, servers
from harness.command import WAYBILL
from harness.waiting import until

import waybill


@contextlib.contextmanager
def running_cluster() -> Iterator[postgres.Cluster]:
    if not postgres.programs():
        pytest.skip(postgres.MISSING)
    with postgres.running(minio.memory_folder(2 * 10**9), shared_buffers="16MB") as cluster:
        yield cluster


class Relay:
    def __init__(self, process: subprocess.Popen[str], admin: str, log: Path) -> None:
        self.process, self.admin, self.log = process, admin, log

    def metric(self, series: str) -> float | None:
        lines = servers.fetch(self.admin, "/metrics")[1].decode().splitlines()
        values = (
            line.split()[-1] for line in lines if line.startswith(f"waybill_outbox_{series} ")
        )
        return next(map(float, values), None)

    def wait_ready(self) -> None:
        def is_ready() -> bool:
            assert self.process.poll() is None, self.log.read_text()
            return servers.fetch(self.admin, "/readyz")[0] == 200

        until("the relay is ready", is_ready, ignoring=(OSError,))


class Shop:
    def __init__(
        self, stack: contextlib.ExitStack, folder: Path, cluster: postgres.Cluster, endpoint: str
    ) -> None:
        self.stack, self.folder, self.cluster, self.endpoint = stack, folder, cluster, endpoint
        self.client = waybill.Client(endpoint, timeout=LIMIT_S)
        self.variables = {"WAYBILL_ENDPOINT": endpoint}

    @property
    def url(self) -> str:
        return self.cluster.secret()["uri"]

    def connect(self, **options: Any) -> psycopg.Connection[Any]:
        connection = psycopg.connect(self.url, **options)
        self.stack.callback(connection.close)
        return connection

    def sql(self, text: str, *values: object) -> list[Any]:
        """Runs a statement in a transaction of its own, and returns the first column."""
        with psycopg.connect(self.url, autocommit=True) as connection:
            cursor = connection.execute(text, values or None)
            return [row[0] for row in cursor] if cursor.description else []

    def install(self, *options: str) -> None:
        self.sql(command.run(WAYBILL, "outbox", "sql", *options))

    def send(self, queue: str, arguments: object = None, **options: object) -> Any:
        values = queue, json.dumps(arguments or {}), json.dumps(options)
        return self.sql("select waybill.send(%s, 'f', %s, %s)", *values)[0]

    def outbox(self, verb: str, *words: str) -> Any:
        return command.waybill("outbox", verb, self.url, *words, env=self.variables)

    def fails(self, verb: str, *words: str, code: int = 1) -> str:
        done = command.attempt(WAYBILL, "outbox", verb, *words, env=self.variables)
        assert done.returncode == code, done.stderr
        assert self.cluster.password not in done.stderr
        return done.stderr

    def flush(self, *words: str) -> int:
        return int(self.outbox("relay", "--until-empty", *words)["sent"])

    def relay(self, url: str = "", **variables: str) -> Relay:
        admin = ports.address()
        log = self.folder / f"relay-{admin.split(':')[1]}.log"
        variables = self.variables | {"WAYBILL_OUTBOX_URL": url or self.url} | variables
        with log.open("w") as file:
            words = WAYBILL, "outbox", "relay", "--admin-listen", admin
            process = self.stack.enter_context(command.running(*words, stderr=file, env=variables))
        return Relay(process, admin, log)

    def queue(self, name: str, **settings: Any) -> None:
        """Creates a queue, as a worker does."""
        queue = waybill.Queue(name, client=self.client, **settings)
        queue.job(name="f")(lambda job: None)
        queue.drain()

    def reader(self, queue: str) -> Callable[[], list[Any]]:
        """Returns a function that lists each job stored since this call, repeats included."""
        path = f"/v1/topics/{quote(queue)}/messages?after="
        cursor, jobs = self.get(f"{path}end")["cursor"], []

        def read() -> list[Any]:
            nonlocal cursor
            while (page := self.get(path + quote(cursor)))["messages"]:
                cursor = page["cursor"]
                jobs.extend(page["messages"])
            return jobs

        return read

    def get(self, path: str) -> Any:
        status, body = servers.fetch(self.endpoint, path)
        assert status == 200, body
        return json.loads(body)

    def wait_empty(self) -> None:
        until("the outbox is empty", lambda: not self.sql("select 1 from waybill.outbox limit 1"))
