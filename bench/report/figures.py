"""figures.json: the rows of all stages that were measured for one state of the programs."""

import dataclasses
import hashlib
import json
import pathlib
import subprocess

from rig import paths, usage
from rig.rows import Row, parse

FILE = "figures.json"
PLAIN_BUILD, GUIDED_BUILD = "cargo build --release", "make binaries"
# The figures of the profile-guided build are in this folder, below those of the plain one.
GUIDED = "guided"
# What the measured programs are made of.
SOURCES = ["broker", "sidecar", "waybill", "crates", "bench/empty-call", "bench/nats"]
SOURCES += ["bench/river", "clients/python/src", "clients/typescript/src"]
SOURCES += ["Cargo.toml", "Cargo.lock", "rust-toolchain.toml", ".cargo"]


@dataclasses.dataclass(frozen=True)
class Origin:
    """What was measured, and where. Commits with the same `sources` count as one."""

    commit: str = dataclasses.field(compare=False)
    sources: str
    build: str
    machine: str


@dataclasses.dataclass
class Measured:
    """The rows of a stage, and the command that measured them."""

    command: str
    rows: list[Row]


@dataclasses.dataclass
class Figures:
    """All that the pages show."""

    origin: Origin | None = None
    stages: dict[str, Measured] = dataclasses.field(default_factory=dict)


def git(*words: str) -> list[str]:
    """Returns the lines that Git prints."""
    return subprocess.check_output(["git", *words], cwd=paths.ROOT, text=True).splitlines()


def is_source(path: str) -> bool:
    """Whether a file below SOURCES goes into a program."""
    return "/tests/" not in path and not path.endswith(".md")


def origin(commit: str | None, build: str) -> Origin:
    """Describes the programs of a commit, or else of the working tree, on this machine."""
    files = [*filter(is_source, git("ls-tree", "-r", commit or "HEAD", "--", *SOURCES))]
    changed = [] if commit else git("diff", "--name-only", "HEAD", "--", *SOURCES)
    if changed := [*filter(is_source, changed)]:
        files += git("diff", "HEAD", "--", *changed)
    [name] = git("rev-parse", "--short", commit or "HEAD")
    sources = hashlib.sha256("\n".join(files).encode()).hexdigest()[:16]
    return Origin(name + "-dirty" * bool(changed), sources, build, usage.describe())


def read(folder: pathlib.Path) -> Figures:
    """Returns the figures in a folder, which may have none."""
    if not (folder / FILE).exists():
        return Figures()
    stored = json.loads((folder / FILE).read_text())
    stages = {
        name: Measured(stage["command"], [*map(parse, stage["rows"])])
        for name, stage in stored["stages"].items()
    }
    return Figures(Origin(**stored["origin"]), stages)


def add(folder: pathlib.Path, source: Origin, name: str, measured: Measured) -> list[str]:
    """Records a stage. Drops the stages of another origin, and returns their names."""
    figures = read(folder)
    kept = figures.stages if figures.origin == source else {}
    text = json.dumps(dataclasses.asdict(Figures(source, kept | {name: measured})))
    # A line for each row keeps the differences between commits readable.
    (folder / FILE).write_text(text.replace('{"name":', '\n{"name":') + "\n")
    return [other for other in figures.stages if other not in kept and other != name]
