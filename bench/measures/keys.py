"""The index by key: look-ups in a large store, and what indexing and deduplication cost a send.

A broker alone is measured, over remoting, so that no sidecar's time hides the difference.
"""

import contextlib
import dataclasses
import itertools
import pathlib
import random
import struct
import tempfile
import time
from collections.abc import Iterator

from rig import paths, peers, usage
from rig.effort import Effort, say
from rig.rows import Bar, Row

import remoting
import servers

QUERY_MESSAGE, SEND_BATCH_MESSAGE = 12, 320
BATCH, IN_FLIGHT, LOOKUPS = 1_000, 64, 2_000
SMALL_BODY, BODY = b"x" * 16, b"x" * 1024
WINDOW = "+waybill.dedup.window.ms=3600000,+waybill.dedup.by=key"
TWICE = Bar(2, of_ratio=True)


@dataclasses.dataclass
class FilledStore:
    """A running broker with messages to search for."""

    folder: str
    connection: remoting.Connection
    messages: int


@contextlib.contextmanager
def broker(folder: str, programs: pathlib.Path) -> Iterator[tuple[remoting.Connection, int]]:
    """Runs a broker on the store in a folder. Yields a connection to it, and its process id."""
    port, admin = servers.free_ports(2)
    at, admin_at = f"127.0.0.1:{port}", f"127.0.0.1:{admin}"
    server = peers.start_broker(folder, "async", at, admin_at, programs=programs)
    with servers.stopping(server):
        server.wait_ready(admin_at)
        with remoting.Connection("127.0.0.1", port, 60) as connection:
            yield connection, server.process.pid


def call(connection: remoting.Connection, frames: list[bytes]) -> None:
    """Sends requests at once, and expects all to succeed."""
    connection.sock.sendall(b"".join(frames))
    for _ in frames:
        answer = connection.receive()
        if answer.code != remoting.SUCCESS:
            raise remoting.RemotingError(f"{answer.code}: {answer.remark}")


def create(connection: remoting.Connection, attributes: str = "") -> None:
    """Creates the topic `keys`."""
    fields = {
        "topic": "keys",
        "defaultTopic": "TBW102",
        "readQueueNums": peers.QUEUES,
        "writeQueueNums": peers.QUEUES,
        "perm": 6,
        "topicFilterType": "SINGLE_TAG",
        "order": "false",
        "attributes": attributes,
    }
    call(connection, [remoting.encode_binary(remoting.UPDATE_AND_CREATE_TOPIC, fields)])


def properties(number: int, names: tuple[str, str] = ("UNIQ_KEY", "KEYS")) -> str:
    """Returns the id and the key of a message."""
    return f"{names[0]}\x01{number:034X}\x02{names[1]}\x01order-{number}\x02"


def send(code: int, raw: str, body: bytes) -> bytes:
    """Encodes a send to any queue."""
    fields = {"a": "p", "b": "keys", "c": "TBW102", "d": 8, "e": -1, "f": 0, "g": 1, "h": 0}
    frame: bytes = remoting.encode_binary(code, {**fields, "i": raw}, body)
    return frame


def batch_item(body: bytes, raw: bytes) -> bytes:
    """Encodes one message of a batch, with these properties."""
    head = struct.pack(">5i", 22 + len(body) + len(raw), 0, 0, 0, len(body))
    return head + body + struct.pack(">h", len(raw)) + raw


def fill(connection: remoting.Connection, start: int, end: int) -> None:
    """Stores small messages with these numbers."""
    for first in range(start, end, BATCH):
        numbers = range(first, min(first + BATCH, end))
        items = (batch_item(SMALL_BODY, properties(number).encode()) for number in numbers)
        call(connection, [send(SEND_BATCH_MESSAGE, "", b"".join(items))])


def lookup_p99(connection: remoting.Connection, stored: int, by_id: bool) -> float:
    """Returns the 99th percentile, in milliseconds, of searches for random messages."""
    times = []
    for number in random.choices(range(stored), k=min(LOOKUPS, stored)):
        fields = {
            "topic": "keys",
            "key": f"{number:034X}" if by_id else f"order-{number}",
            "maxNum": 32,
            "beginTimestamp": 0,
            "endTimestamp": 2**62,
            "_UNIQUE_KEY_QUERY": str(by_id).lower(),
        }
        frame, began = remoting.encode_binary(QUERY_MESSAGE, fields), time.perf_counter()
        call(connection, [frame])
        times.append((time.perf_counter() - began) * 1_000)
    return sorted(times)[len(times) * 99 // 100]


def cache(folder: str) -> None:
    """Reads a store into the page cache. Some hosts evict pages that were idle for seconds."""
    for path in pathlib.Path(folder).rglob("*"):
        # A checkpoint may remove a file meanwhile.
        with contextlib.suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:
            while file.read(2**20):
                pass


def search(stores: list[FilledStore], kind: str, is_cached: bool, rounds: int) -> list[Row]:
    """Measures one kind of search in a small and a large store, which take turns."""
    p99: list[list[float]] = [[], []]
    for _, (store, times) in itertools.product(range(rounds), zip(stores, p99, strict=True)):
        if is_cached:
            cache(store.folder)
        times.append(lookup_p99(store.connection, store.messages, kind == "id"))
    name = f"keys: p99 by {kind} among {stores[1].messages:,}" + ", in the page cache" * is_cached
    small, large = p99
    ratio = Row(f"{name}, against {stores[0].messages:,}", "ms", large, small, TWICE)
    return [Row(name, "ms", large, None, Bar(10)), ratio.without("ours")]


def lookups(effort: Effort) -> list[Row]:
    """Measures searches among a tenth of the messages and among all, and the size of the index."""
    stores, rows = [], []
    with contextlib.ExitStack() as folders:
        with contextlib.ExitStack() as brokers:
            for messages in (effort.keyed // 10, effort.keyed):
                folder = folders.enter_context(tempfile.TemporaryDirectory(prefix="waybill-bench-"))
                connection, _ = brokers.enter_context(broker(folder, paths.RELEASE))
                say(f"  storing {messages:,} messages")
                create(connection)
                fill(connection, 0, messages)
                stores.append(FilledStore(folder, connection, messages))
            for is_cached, kind in itertools.product((False, True), ("id", "key")):
                rows += search(stores, kind, is_cached, effort.rounds)
        runs = pathlib.Path(stores[1].folder).glob("data/index/keys*")
        each = sum(run.stat().st_size for run in runs) / effort.keyed
    size = Row("keys: index for a message with an id and a key", "bytes", [each], None, Bar(40))
    return [size, *rows]


def send_cpu(count: int, programs: pathlib.Path, attributes: str, is_indexed: bool) -> float:
    """Returns the broker's CPU time for a single send of 1 KiB, in microseconds."""
    names = ("UNIQ_KEY", "KEYS") if is_indexed else ("uniq_key", "keys")
    with (
        tempfile.TemporaryDirectory(prefix="waybill-bench-") as folder,
        broker(folder, programs) as (connection, pid),
    ):
        create(connection, attributes)
        began = usage.cpu_seconds(pid)
        for first in range(0, count, IN_FLIGHT):
            raws = (properties(n, names) for n in range(first, min(first + IN_FLIGHT, count)))
            call(connection, [send(remoting.SEND_MESSAGE_V2, raw, BODY) for raw in raws])
        return float(usage.cpu_seconds(pid) - began) / count * 1e6


def keys(effort: Effort) -> tuple[list[Row], dict[str, list[float]]]:
    """Without `--baseline`, a send is compared with one whose properties are not indexed."""
    older = pathlib.Path(effort.baseline) if effort.baseline else None
    kinds = {
        "baseline": (older or paths.RELEASE, "", older is not None),
        "indexed": (paths.RELEASE, "", True),
        "deduplicated": (paths.RELEASE, WINDOW, True),
    }
    cpu: dict[str, list[float]] = {name: [] for name in kinds}
    for _ in range(effort.rounds):
        for name, kind in kinds.items():
            cpu[name].append(send_cpu(max(effort.keyed // 20, 2_000), *kind))
    against = "the baseline" if older else "nothing to index"
    costs = (
        (f"one key, against {against}", "indexed", "baseline", 1.1),
        ("deduplication, against none", "deduplicated", "indexed", 1.25),
    )
    rows = [
        Row(f"keys: CPU of a send with {what}", "µs", cpu[a], cpu[b], Bar(bar, of_ratio=True))
        for what, a, b, bar in costs
    ]
    return [*lookups(effort), rows[0], rows[1].without("theirs")], cpu
