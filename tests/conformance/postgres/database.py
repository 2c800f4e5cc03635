"""A deployment on PostgreSQL, on which the checks of ../objects run too."""

import dataclasses
import subprocess
from pathlib import Path

import postgres
from deployment import LIMIT_S, LOG, Broker, Deployment
from house import expect
from servers import BIN
from stores import Store

# Of one broker process: its pool, and one that looks for a new primary.
CONNECTIONS_MAX = 6
BACKENDS = f"FROM pg_stat_activity WHERE usename = '{postgres.USER}'"


class Table:
    """The table of objects, with the methods of `minio.Bucket`."""

    def __init__(self, cluster: postgres.Cluster) -> None:
        self.cluster, self.secret_key = cluster, cluster.password

    def sizes(self, prefix: str) -> dict[str, int]:
        rows = self.cluster.primary.sql(
            f"SELECT name, length(bytes) FROM waybill_objects WHERE starts_with(name, '{prefix}')"
        )
        return {name: int(size) for name, size in (row.split("|") for row in rows.splitlines())}

    def request(self, method: str, key: str, body: bytes = b"") -> bytes:
        row = f"FROM waybill_objects WHERE name = '{key}'"
        insert = f"INSERT INTO waybill_objects VALUES ('{key}', '\\x{body.hex()}')"
        scripts = {
            "GET": f"SELECT encode(bytes, 'hex') {row}",
            "DELETE": f"DELETE {row}",
            "PUT": f"BEGIN; DELETE {row}; {insert}; COMMIT",
        }
        return bytes.fromhex(self.cluster.primary.sql(scripts[method]))


@dataclasses.dataclass
class NoProxy:
    """Brokers connect directly: faults are made at the servers."""

    bucket: Table
    endpoint = ""
    puts = relays = ()


class Site(Deployment):
    def __init__(self, folder: Path, cluster: postgres.Cluster) -> None:
        url = f"{cluster.url}?prefix={folder.name}"
        super().__init__(folder, Store(Table(cluster), url, cluster.secret()))
        self.cluster = cluster

    def broker(self, name: str = LOG, **settings: object) -> Broker:
        return self.add(name, NoProxy(self.bucket), {"objectStoreUrl": self.store.url} | settings)

    def sql(self, script: str) -> str:
        return self.cluster.primary.sql(script)

    def command(self, code: int, text: str, *words: object) -> str:
        """Runs `waybill` with the Secret. It must end with the code, and mention the text."""
        command = [BIN / "waybill", *map(str, words), "--bucket-credentials", self.secret]
        done = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S)
        said = done.stdout + done.stderr
        expect(done.returncode == code and text in said, f"{words}: {done.returncode} {said}")
        expect(self.cluster.password not in said, "the output shows the password")
        return said
