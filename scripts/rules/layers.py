"""The layers of the broker's core, of the sidecar and of the store.

Run it alone with `cd scripts && python3 -m rules.layers`.

A folder names only folders in rows below its own, in a `use` or in any other path. Re-exports and
aliases are followed.

No files of the core or of the store import each other in a circle. A `mod.rs` defines what its
folder shares, such as a struct whose fields and methods come from the files beside it. A file's use
of an item that an enclosing `mod.rs` itself defines is therefore no step of a circle. Every other
import is one, and leads to the file that defines the item. A method call is no import: across
folders it needs a field of the other folder's struct, whose type is imported.

The records of a job's end mean something only together, so only `core/ends/` and `rows/` name them.
"""

import graphlib
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from rules.rust_paths import Crate, RustPath, module_of

ROOT = Path(__file__).resolve().parents[2]
Rows = Sequence[Sequence[str]]
# The files that may have an `impl` of each struct, by the start of their names.
Homes = Mapping[str, tuple[str, ...]]

CORE = ("crate", "core")
CORE_ROWS: Rows = [
    ["manage"],
    ["schedules"],
    ["inspect", "retention"],
    ["receive"],
    ["settle"],
    ["append"],
    ["state"],
    ["ends", "workers"],
    ["ledger"],
]
CORE_FILES = ("core/mod.rs", "core/open.rs")
CORE_HOMES: Homes = {
    "Core": CORE_FILES,
    "Manager": ("core/manage/",),
    "Inspector": ("core/inspect/",),
    "Retainer": ("core/retention/",),
    "Receiver": ("core/receive/",),
    "Settler": ("core/settle/",),
    "Appender": ("core/append/",),
    "State": ("core/state/",),
    "JobNotes": ("core/ends/",),
    "Workers": ("core/workers/",),
    "Ledger": ("core/ledger/",),
}
END_HOMES = ("core/ends/", "rows/")
END_NAMES = re.compile(
    r"\b(JobEnd|MarkEvent|MarkTable|put_off_pops|late_pops|withdrawn_pop|earlier_pops|REPORTED)\b"
)
IMPL = re.compile(r"^[ \t]*impl\b[^{;]*?([\w:]+)\s*(?:\bwhere\b[^{]*)?\{", re.MULTILINE)

SIDECAR_ROWS: Rows = [
    ["app"],
    ["grpc", "http", "remoting"],
    ["messaging", "serve"],
    ["backend"],
    ["clients", "slots"],
    ["receipts"],
    ["batching"],
]
PROTOCOL_NEUTRAL = ("messaging", "backend", "clients", "slots", "receipts", "batching")
GRPC = re.compile(r"((tonic|prost)(_\w+)?|waybill_protocol::grpc)(::|$)")

STORE_ROWS: Rows = [
    ["tools"],
    ["api"],
    ["objects"],
    ["engine"],
    ["keys"],
    ["index"],
    ["log"],
    ["options"],
    ["rows", "disk", "bucket"],
    ["error"],
]
STORE_HOMES: Homes = {"Store": ("api/",), "Link": ("objects/",), "Shared": ("engine/",)}


def folder_of(path: RustPath, root: RustPath) -> str:
    """Returns the segment that follows `root`, or "" if there is none."""
    return path[len(root)] if path[: len(root)] == root and len(path) > len(root) else ""


def against_rows(crate: Crate, root: RustPath, rows: Rows) -> Iterator[str]:
    """Reports the paths that lead to or through another folder of the same or a higher row."""
    depth = {folder: number for number, row in enumerate(rows) for folder in row}
    for file, mentions in crate.mentions.items():
        own = folder_of(module_of(file), root)
        if own not in depth:
            continue
        for mention in mentions:
            for path in crate.route(mention.module, mention.path):
                other = folder_of(path, root)
                if other != own and other in depth and depth[other] <= depth[own]:
                    yield f"{file}:{mention.line}: {own}/ may not use {other}/ ({'::'.join(path)})"
                    break


def above_rows(crate: Crate, root: RustPath, rows: Rows, top: Sequence[str]) -> Iterator[str]:
    """Reports files under `root` that are in no layer, and layers that use the `top` files."""
    for file, mentions in crate.mentions.items():
        own = folder_of(module_of(file), root)
        if not own or file in top:
            continue
        if not any(own in row for row in rows):
            yield f"{file}: is in no layer; move it, or add its folder to scripts/rules/layers.py"
        for mention in mentions:
            path = crate.route(mention.module, mention.path)[-1]
            if crate.file_of(path) in top:
                yield f"{file}:{mention.line}: {'::'.join(path)} is above all layers"


def misplaced_impls(crate: Crate, root: RustPath, all_homes: Homes) -> Iterator[str]:
    """Reports each `impl` of a struct under `root` that is not at home."""
    for file, code in crate.code.items():
        for match in IMPL.finditer(code):
            path = crate.route(module_of(file), tuple(match[1].split("::")))[-1]
            homes = all_homes.get(path[-1])
            is_namesake = path[: len(root)] != root and (
                len(path) > 1 or re.search(rf"\b(struct|enum) {path[0]}\b", code)
            )
            if homes and not is_namesake and not file.startswith(homes):
                line = code.count("\n", 0, match.start()) + 1
                yield f"{file}:{line}: impl {path[-1]} belongs in {' or '.join(homes)}"


def stray_end_records(crate: Crate) -> Iterator[str]:
    """Reports the records of a job's end wherever they are named away from home."""
    for file, code in crate.code.items():
        if file.startswith(END_HOMES):
            continue
        for match in END_NAMES.finditer(code):
            line = code.count("\n", 0, match.start()) + 1
            yield f"{file}:{line}: {match[1]} belongs in {' or '.join(END_HOMES)}"


def circles(crate: Crate, folder: str = "") -> Iterator[str]:
    """Reports files in `folder` that import each other in a circle."""
    graph: dict[str, list[str]] = {file: [] for file in crate.code if file.startswith(folder)}
    for file, imported in graph.items():
        for mention in crate.mentions[file]:
            other = crate.file_of(crate.route(mention.module, mention.path)[-1])
            if other is None or other not in graph or other in imported:
                continue
            encloses = module_of(file)[: len(module_of(other))] == module_of(other)
            if not encloses:
                imported.append(other)
    while True:
        try:
            graphlib.TopologicalSorter(graph).prepare()
            return
        except graphlib.CycleError as error:
            circle = error.args[1][::-1]
            yield f"{circle[0]}: imports itself through {', '.join(circle[1:-1])}"
            graph[circle[0]].remove(circle[1])


def grpc_below_adapters(crate: Crate) -> Iterator[str]:
    """Reports gRPC's libraries and messages in the protocol-neutral folders."""
    for file, mentions in crate.mentions.items():
        if folder_of(module_of(file), ("crate",)) not in PROTOCOL_NEUTRAL:
            continue
        for mention in mentions:
            path = "::".join(crate.route(mention.module, mention.path)[-1])
            if GRPC.match(path):
                yield f"{file}:{mention.line}: {path} belongs in the gRPC adapter"


def broker_problems(crate: Crate) -> list[str]:
    """Returns what breaks the layers of the broker's core."""
    return [
        *against_rows(crate, CORE, CORE_ROWS),
        *above_rows(crate, CORE, CORE_ROWS, (*CORE_FILES, "broker.rs")),
        *misplaced_impls(crate, CORE, CORE_HOMES),
        *stray_end_records(crate),
        *circles(crate, "core/"),
    ]


def sidecar_problems(crate: Crate) -> list[str]:
    """Returns what breaks the layers of the sidecar."""
    return [*against_rows(crate, ("crate",), SIDECAR_ROWS), *grpc_below_adapters(crate)]


def store_problems(crate: Crate) -> list[str]:
    """Returns what breaks the layers of the store."""
    return [
        *against_rows(crate, ("crate",), STORE_ROWS),
        *above_rows(crate, ("crate",), STORE_ROWS, ("lib.rs",)),
        *misplaced_impls(crate, ("crate",), STORE_HOMES),
        *circles(crate),
    ]


def problems() -> list[str]:
    """Returns the problems of all three crates, as lines."""
    found = []
    for folder, check in (
        ("broker/src", broker_problems),
        ("sidecar/src", sidecar_problems),
        ("crates/store/src", store_problems),
    ):
        source = ROOT / folder
        crate = Crate(
            {path.relative_to(source).as_posix(): path.read_text() for path in source.rglob("*.rs")}
        )
        found += [f"{folder}/{problem}" for problem in check(crate)]
    return found


if __name__ == "__main__":
    sys.exit("\n".join(problems()) or 0)
