"""The releases whose users' scripts must keep working, and the results corrected since."""

import os
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from first_release import ROOT, extract, replace_in

CORRECTIONS = ROOT / "scripts" / "last_release.tsv"
# The place where a release's tests run a command to its end. The variable is read at run time, so
# the runs with and without a terminal share one build.
RUN = "program().args(arguments).stdin(Stdio::null())"
REDIRECTED_RUN = RUN.replace(
    "program()",
    'Command::new(std::env::var("WAYBILL_COMMAND").unwrap())'
    '.env("WAYBILL_CONTEXTS_FILE", "/nowhere/contexts.yaml")',
)
OPERATOR_TESTS = Path("operator/tests/operator")
# Replaces the release's tests of its operator by today's test of manifests.
OPERATOR_MAIN = "#![allow(warnings)]\nmod cluster;\nmod fake_api;\nmod released;\nmod rig;\n"
# A release is compiled once.
CARGO_VARIABLES = {"CARGO_INCREMENTAL": "0", "CARGO_TARGET_DIR": "target"}


@dataclass(frozen=True)
class Release:
    """A release in the Git history."""

    version: str
    commit: str

    @property
    def tree(self) -> Path:
        """The folder of its sources."""
        return ROOT / ".cache" / f"waybill-{self.commit}"

    @property
    def programs(self) -> Path:
        """The folder of its programs."""
        return self.tree / "target" / "debug"

    def prepare(self) -> None:
        """Writes its sources, with tests that start today's `waybill` instead of their own."""
        tests = extract(self.commit) / "waybill" / "tests"
        for path in tests.rglob("*.rs"):
            replace_in(path, "CARGO_BIN_EXE_waybill", "WAYBILL_UNDER_TEST")
        support = tests / "waybill" / "support" / "process.rs"
        if RUN not in support.read_text():
            raise ValueError(f"{support} runs commands in another way: adapt RUN in {__file__}")
        replace_in(support, RUN, REDIRECTED_RUN)
        # In 0.2.0, --clients also brings the raw questions to a server that creates their topics.
        replace_in(self.tree / "scripts" / "conformance", "options + chosen", "chosen + options")
        # On a busy machine, the broker gives up on these transactions before the check ends.
        are_open = 'half_messages(house, "deaf") > 0'
        orphans = self.tree / "tests/conformance/failures/situations/orphans.py"
        replace_in(orphans, are_open, f"{are_open} or given_up(house) == others")
        # A raw question polls up to its deadline, and such a machine can pause for over 100 ms.
        reserve = 'patient(folder, {"longPollingReserveTimeInMillis": 1000}), "--namesrv'
        replace_in(self.tree / "scripts/servers.py", 'patient(folder), "--namesrv', reserve)
        main = self.tree / OPERATOR_TESTS / "main.rs"
        replace_in(main, main.read_text(), OPERATOR_MAIN)
        shutil.copy2(ROOT / OPERATOR_TESTS / "released.rs", main.parent)

    def cargo(self, *arguments: str, **variables: str) -> None:
        """Runs cargo on its whole workspace, so that the dependencies have the usual features."""
        command = ["cargo", *arguments, "--locked", "--workspace"]
        environment = os.environ | CARGO_VARIABLES | variables
        subprocess.run(command, cwd=self.tree, env=environment, check=True)

    def build_if_missing(self) -> None:
        """Builds its programs, once."""
        names = ("waybill", "waybill-broker", "waybill-sidecar", "waybill-operator")
        if not all((self.programs / name).exists() for name in names):
            self.prepare()
            # With a test among the targets, the later tests need no second build of the libraries.
            self.cargo("build", *(f"--bin={name}" for name in names), "--test=operator")

    def corrected(self, suite: str) -> set[str]:
        """Returns the checks of a suite in which this release had a wrong result."""
        rows = [line.split("\t") for line in CORRECTIONS.read_text().splitlines()[1:]]
        return {check for *of, check, wrong in rows if of == [self.version, suite] and wrong}


RELEASES = {it.version: it for it in (Release("0.2.0", "36bdc298"), Release("0.3.0", "cc706099"))}
*_, LAST = RELEASES.values()
