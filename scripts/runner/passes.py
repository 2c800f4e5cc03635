"""Keeps the passes of stages in .cache/passes, under the hash of their inputs and the machine."""

import contextlib
import dataclasses
import hashlib
import json
import os
import platform
import re
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from runner.inputs import Tree, read_files
from stages import Outcome, Stage

# So many passes of a stage stay, so that a return to another branch repeats nothing.
PASSES_MAX = 20
# Variables that change what is built or checked. Those of cargo's downloads do not.
SETTING = re.compile("WAYBILL_|PROPTEST_|NEXTEST_|PYTEST_|RUST|CARGO_(?!NET_)|NODE_|HELM")
# What `scripts/setup` installs in .cache.
TOOLS = """
    tools/*.installed tools/bin/* tools/*/bin/* tools/*/usr/sbin/* tools/*/node_modules/.bin/*
    e2e/default/*
""".split()
# Checks look for these outside the PATH.
SYSTEM_TOOLS = ("usr/lib/cni/*", "usr/lib/postgresql/*/bin/*", "usr/lib/*/faketime/*")


def machine(root: Path) -> str:
    """Describes what decides whether a check is skipped: the tools, the user and the kernel.

    A check that was skipped for a missing tool thus runs as soon as that tool is there."""
    programs = [path for folder in os.get_exec_path() for path in Path(folder).glob("*")]
    programs += [path for tools in TOOLS for path in (root / ".cache").glob(tools)]
    programs += [path for tools in SYSTEM_TOOLS for path in Path("/").glob(tools)]
    facts = [f"{sys.version} {platform.release()} {os.geteuid()}"]
    for path in sorted(set(programs)):
        with contextlib.suppress(OSError):
            facts.append(f"{path} {path.stat().st_size}")
    facts += sorted(f"{key}={text}" for key, text in os.environ.items() if SETTING.match(key))
    # The program on the PATH is only rustup's stand-in for the compiler.
    with contextlib.suppress(OSError):
        facts.append(subprocess.run(["rustc", "-V"], capture_output=True, text=True).stdout)
    with contextlib.suppress(OSError):
        status = Path("/proc/self/status").read_text().splitlines()
        facts += [line for line in status if line.startswith(("CapEff:", "Seccomp:"))]
        facts.append(f"IPv6: {' lo' in Path('/proc/net/if_inet6').read_text()}")
    return "\n".join(facts)


class Passes:
    """The passes that one run may use and add. Make it before anything is built."""

    def __init__(self, root: Path, chosen: Sequence[Stage], again: bool = False) -> None:
        self.root = root
        self.chosen = {stage.name for stage in chosen}
        self.again = again
        self.at_start = Tree(root)
        self.paths: dict[str, Path] = {}

    def tested_inputs(self, stage: Stage) -> str | None:
        """Returns the hash of what a stage has just tested, or None if that is in doubt."""
        # Without `build` in the run, the programs may be older than their sources.
        if not self.chosen.issuperset(stage.needs):
            return None
        # So they may after an edit during the run.
        inputs = self.at_start.hash(stage)
        files = read_files(self.root)
        if files != self.at_start.files and Tree(self.root, files).hash(stage) != inputs:
            return None
        return inputs

    def earlier(self, stage: Stage) -> Outcome | None:
        """Returns the pass that stands in for a stage. Call it between setup and the stage."""
        if stage.folders is None or not (inputs := self.at_start.hash(stage)):
            return None
        # A tool that arrives while the stage runs may have come too late for a check.
        tools = hashlib.sha256(os.fsencode(machine(self.root))).hexdigest()[:16]
        path = self.root / ".cache" / "passes" / stage.name / f"{inputs}-{tools}.json"
        self.paths[stage.name] = path
        if self.again:
            # If this run fails or is interrupted, the next one must not call the stage passed.
            path.unlink(missing_ok=True)
        try:
            return Outcome(**json.loads(path.read_text()))
        except (OSError, ValueError, TypeError):
            return None

    def keep(self, stage: Stage, outcome: Outcome) -> None:
        """Keeps the outcome if it is a pass. A stage that has skipped every check has none."""
        path = self.paths.get(stage.name)
        if not path or outcome.failed or not outcome.passed or not self.tested_inputs(stage):
            return
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(json.dumps(dataclasses.asdict(outcome)))
        by_age = sorted(path.parent.iterdir(), key=lambda other: other.stat().st_mtime_ns)
        for old in by_age[:-PASSES_MAX]:
            old.unlink(missing_ok=True)
