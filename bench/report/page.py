"""Writes RESULTS.md: the latest rows of every stage, and how each stage was measured."""

import os
import subprocess

from rig import paths, usage

HEAD = """# Benchmark results

[`make bench`](README.md) generates this page; do not edit it. Each cell is the median of the
rounds, with the lowest and highest in parentheses. A ratio is Waybill's value divided by the
other's in the same round. The other is Apache RocketMQ unless the row names one; in `store`, it is
a plain file, and in `tenfold` Waybill itself. The bar is the target for the median of the ratio,
or of Waybill's value if that has the bar's unit. The [method](#method) follows the table.
"""
FOOT = """## Method

Waybill's broker and sidecar run on loopback beside Apache RocketMQ 5.5.1's name server, broker and
cluster-mode proxy. After a warm-up round, `waybill bench` loads the two in turn over gRPC, on the
same cores and with the same payloads. The other server is paused meanwhile (SIGSTOP), except in
`idle`. Each process has its own session and the same priority. Server CPU is the sum over a
server's processes, from `/proc/<pid>/stat`. Rounds of sends, receives, lease changes and `e2e`
are repeated, twice at most, if strangers such as other guests of the host used over 0.3 cores.

- Waybill's programs are those of `make binaries`, with [profile-guided
  optimisation](../docs/releases.md#optimisation) on loads like these, except in `store`, `receipts`
  and stages whose commit has no `scripts/pgo`. So are the load generator and the empty call. NATS
  has Go's default build.
- Both sides flush asynchronously, except in `sync`, `durable`, `leases` and `store`. Waybill's
  default is to sync. Data is in `TMPDIR`, which must be on a disk for those rows.
- Apache's heaps are fixed at 2 GiB for the broker and 1 GiB for the proxy; only in `idle` do they
  start at 64 MiB. Before `send`, `receive`, `e2e` and `leases`, it gets that load for three minutes,
  and then until three measurements gain at most 3 % over the three before. `delay` and `redeliver`
  are single bursts, without a warm-up.
- Sends have 1 KiB and 64 calls in flight. Receives have 16 × 32 messages in flight and one call per
  ack. Both use four connections.
- In `cost` and `tenfold`, the sidecar has `enableBatchAck`, which is off by default. *Two* is broker and
  sidecar as two processes. The *empty call* is a send to `bench/empty-call`, which has the sidecar's
  gRPC stack and only confirms.
- NATS JetStream 2.15.3 has one stream on files, without replicas. `bench/nats` gives it the same
  load with its Go client, and has each ack confirmed. In `cost`, Waybill syncs every 500 ms and
  NATS every two minutes. In `durable`, both sync before they answer, so the ratio depends on the
  disk. The plain file gets the bytes of the broker's log in as many syncs. Its space is reserved,
  but unlike the log it gets no zeros ahead.
- In `waiting`, each consumer has a connection, a telemetry stream, a heartbeat every 10 s and a
  long poll of 20 s. The figures are the sidecar's.
- In `catalog`, the topics are empty, the groups have no positions, and one topic gets the sends.
- In `tenfold`, the load is a closed loop. All groups have a position, but only one consumes.
- `before` alternates with the programs of the first release, built from the Git history.
- `leases` calls the brokers directly over remoting, and Apache keeps its leases in RocksDB.
  [LEASES.md](LEASES.md) has the details.
- `latency` compares Waybill with and without its sidecar.
- In `delay`, Apache gets a tenth as many messages, so lateness is not directly comparable.

## Commands and hardware

A commit that ends in `-dirty` had uncommitted changes, so its figures may not be reproducible.
"""
COLUMNS = ["measured", "Waybill", "other", "ratio", "bar", "met"]
SOURCES = ["stage", "command", "commit", "machine"]
# What a result depends on.
MEASURED = ["crates", "broker", "sidecar", "waybill", "Cargo.toml", "Cargo.lock", "bench/run", "bench/rig", "bench/measures", "bench/empty-call", "bench/nats", "scripts",
            "tests/conformance/apache"]


class Run:
    """One run: its command, and the commit as it was when the run began."""

    def __init__(self, command):
        self.command, self.commit = command, built_from()


def write(order, results, run, others):
    """Replaces the rows of the stages in `results`, {stage: rows}.

    `order` lists all stages; `others` has the cores that other processes used in each measurement.
    """
    rows, sources = read()
    machine = f"{usage.describe()}, {output('rustc', '--version')}, load {os.getloadavg()[0]:.1f}"
    if others:
        machine += f"; other processes used {min(others):.1f} to {max(others):.1f} cores"
    rows = [row for row in rows if stage_of(row) not in results]
    rows += [row.cells() for measured in results.values() for row in measured]
    sources = [row for row in sources if stage_of(row) not in results]
    sources += [[stage, f"`{run.command}`", run.commit, machine] for stage in results]
    rank = {stage: number for number, stage in enumerate(order)}
    for lines in (rows, sources):
        lines.sort(key=lambda row: rank.get(stage_of(row), len(order)))
    parts = [HEAD, *table(COLUMNS, rows), "", FOOT, *table(SOURCES, sources)]
    paths.PAGE.write_text("\n".join(parts) + "\n")


def built_from():
    """The commit, and whether what is measured, or what measures, differs from it."""
    changed = output("git", "status", "--porcelain", "--", *MEASURED)
    return output("git", "rev-parse", "--short", "HEAD") + ("-dirty" if changed else "")


def read():
    """Returns the page's two tables: the results, and the source of each stage."""
    text = paths.PAGE.read_text() if paths.PAGE.exists() else ""
    before, _, after = text.partition("## Method")
    return parse(before), parse(after)


def parse(text):
    """Cells of the rows of a table, without its heading."""
    lines = [line for line in text.splitlines() if line.startswith("| ")]
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in lines[1:]]


def table(columns, rows):
    """Lines of a table."""
    return ["| " + " | ".join(columns) + " |", "|" + "---|" * len(columns), *("| " + " | ".join(row) + " |" for row in rows)]


def stage_of(row):
    """The stage that measured a row, which its name begins with."""
    return row[0].partition(":")[0].partition(",")[0]


def output(*command):
    """What a command prints."""
    return subprocess.run(command, cwd=paths.ROOT, check=True, capture_output=True, text=True).stdout.strip()
