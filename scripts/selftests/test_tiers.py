"""The two tiers divide the checks between them, and the first needs only Rust and Python."""

import contextlib
import io
import os
import runpy
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from stages import ROOT

TEST = runpy.run_path(str(ROOT / "scripts" / "test"))
CONFORMANCE = runpy.run_path(str(ROOT / "scripts" / "conformance"))
# What make passes on to the commands that it runs would reach the make under test.
ENVIRONMENT = {"PATH": os.environ["PATH"]}


def chosen(*words):
    return {stage.name: stage for stage in TEST["choose"](TEST["parse"](words))}


def client_runs(*words):
    """Returns (setup, client) for each run of a published client."""
    wanted = chosen(*words)["conformance"].command[-1].split(",")
    runs = CONFORMANCE["runs"](wanted)
    return sorted((name, client) for name, _, options in runs for client in options[1].split(","))


def script(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


class Tiers(unittest.TestCase):
    def test_each_stage_is_in_one_tier_or_is_shared_on_purpose(self):
        test, system = chosen("--tier=test"), chosen("--tier=system")
        self.assertEqual(test.keys() | system.keys(), chosen().keys())
        self.assertEqual(test.keys() & system.keys(), {"setup", "build", "conformance"})
        self.assertEqual(chosen("--tier=system", "--tier=test"), chosen())

    def test_each_client_meets_each_setup_in_one_tier(self):
        self.assertEqual(
            sorted(client_runs("--tier=test") + client_runs("--tier=system")), client_runs()
        )
        self.assertEqual({client for _, client in client_runs("--tier=test")}, {"python", "raw"})

    def test_the_tiers_and_the_soak_have_every_client_of_the_suite(self):
        usage = subprocess.check_output([ROOT / "tests/conformance/run", "--help"], text=True)
        self.assertIn(f"default: {','.join(CONFORMANCE['CLIENTS'])} ", " ".join(usage.split()))
        clients = {client for _, client in client_runs()}
        clients.add(chosen("--soak")["conformance-rust"].command[-1])
        self.assertEqual(clients, set(CONFORMANCE["CLIENTS"]))

    def test_options_that_would_be_ignored_are_refused(self):
        for words in (
            ["--tier=test", "demo"],
            ["--tier=test", "--soak"],
            ["--minutes=5"],
            ["--soak", "--minutes=0"],
            ["no-such-stage"],
        ):
            with self.subTest(words), contextlib.redirect_stderr(io.StringIO()):
                self.assertRaises(SystemExit, TEST["parse"], words)


class Commands(unittest.TestCase):
    """The Makefile and the shell scripts, in a checkout whose other programs are stand-ins."""

    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name in ("Makefile", ".ci/run", "scripts/setup", "scripts/tools.txt"):
            (self.root / name).parent.mkdir(exist_ok=True)
            shutil.copy(ROOT / name, self.root / name)

    def run_there(self, *command, environment=ENVIRONMENT):
        return subprocess.run(
            command, cwd=self.root, env=environment, capture_output=True, text=True, timeout=60
        )

    def test_make_starts_one_run_for_its_goals(self):
        script(self.root / "scripts/test", 'echo "$@"')
        for goals, options in {
            "test": "--tier=test",
            "system": "--tier=system",
            "test system": "--tier=test --tier=system",
            "soak": "--soak",
            "soak MINUTES=60": "--soak --minutes=60",
        }.items():
            self.assertEqual(self.run_there("make", *goals.split()).stdout, options + "\n")

    def test_a_release_ends_with_the_soak_stages_that_are_due(self):
        planned = self.run_there("make", "--dry-run", "release").stdout
        self.assertEqual(planned.splitlines()[-1], "scripts/test --due")

    def test_ci_runs_both_tiers_and_ends_with_their_count_and_verdict(self):
        (self.root / ".cache/logs").mkdir(parents=True)
        for code in (0, 1):
            closing = 'echo "$@" >.cache/logs/closing-line.txt'
            script(self.root / "scripts/test", f"{closing}; exit {code}")
            done = self.run_there(".ci/run")
            self.assertEqual(done.stdout.splitlines()[-1], "--tier=test --tier=system")
            self.assertEqual(bool(done.returncode), bool(code))

    def test_the_runner_of_the_rust_tests_is_chosen_after_setup(self):
        command = chosen("--tier=test")["rust"].command
        shutil.copy(ROOT / "scripts/unit", self.root / "scripts")
        script(self.root / "bin/cargo", 'echo "$1"')
        environment = {"PATH": f"{self.root / 'bin'}:{os.environ['PATH']}"}
        self.assertEqual(self.run_there(*command, environment=environment).stdout, "test\n")
        script(self.root / ".cache/tools/bin/cargo-nextest", 'echo "$1"')
        self.assertEqual(self.run_there(*command, environment=environment).stdout, "nextest\n")

    def test_the_first_tier_is_set_up_with_rust_and_python_alone(self):
        programs = self.root / "bin"
        for name in ("cargo", "cc"):
            script(programs / name, "")
        for name in ("bash", "cat", "dirname"):
            (programs / name).symlink_to(shutil.which(name))
        (programs / "python3").symlink_to(sys.executable)
        # Setup replaces a pip of another Python by a real one, which would install all tools.
        python = f"{sys.version_info.major}.{sys.version_info.minor}"
        pip = f'if [ "$1" = --version ]; then echo "pip (python {python})"; fi'
        script(self.root / ".cache/tools/bin/pip", pip)
        command = chosen("--tier=test")["setup"].command
        done = self.run_there(*command, environment={"PATH": str(programs)})
        self.assertEqual((done.returncode, done.stderr), (0, ""))
        tools = [line.split()[0] for line in (ROOT / "scripts/tools.txt").read_text().splitlines()]
        self.assertEqual(done.stdout.splitlines(), [f"setup: installing {it}" for it in tools])
        self.assertEqual(os.listdir(self.root / ".cache/tools/bin"), ["pip"])
