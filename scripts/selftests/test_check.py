"""`make check` finds what changed, and a check that cannot run is skipped."""

import runpy
import tempfile
import unittest
from pathlib import Path

from rules import advisories
from stages import ROOT

CHECK = runpy.run_path(str(ROOT / "scripts" / "check"))
UNIT = runpy.run_path(str(ROOT / "scripts" / "unit"))


def tests_for(*files):
    commands = CHECK["cargo_commands"](list(files))
    return [" ".join(command[3:]) for command in commands if command[1] == "test"]


class Check(unittest.TestCase):
    def test_a_changed_crate_runs_its_unit_tests(self):
        self.assertEqual(tests_for("crates/store/src/gone.rs"), ["--package=waybill-store --lib"])
        self.assertEqual(tests_for("broker/Cargo.toml"), ["--package=waybill-broker --lib"])
        self.assertEqual(tests_for("bench/empty-call/src/main.rs", "tests/sim/README.md"), [])

    def test_a_file_of_the_workspace_checks_all_crates_once(self):
        for file in ("Cargo.toml", "Cargo.lock"):
            self.assertEqual(tests_for(file, "broker/src/lib.rs"), ["--workspace --lib"])
            self.assertIn("dependencies", CHECK["lints"]([file]))

    def test_changed_tests_are_run(self):
        files = ("broker/tests/broker/objects/mod.rs", "broker/tests/broker/jobs/reports.rs")
        expected = "--package=waybill-broker --test=broker -- objects jobs::reports"
        self.assertEqual(tests_for(*files)[1:], [expected])

    def test_shared_test_code_runs_the_whole_program(self):
        expected = "--package=waybill-broker --test=broker -- "
        self.assertEqual(tests_for("broker/tests/broker/support/mod.rs")[1:], [expected])

    def test_lints_follow_the_kind_of_file(self):
        self.assertNotIn("python lint", CHECK["lints"](["README.md", "scripts/gone"]))
        every = set(CHECK["lints"](["scripts/check", "a.rs", "deny.toml", "charts/a.yaml"]))
        known = runpy.run_path(str(ROOT / "scripts" / "lint"))["CHECKS"].keys()
        self.assertEqual(every ^ known, {"clippy", "fuzz targets", "rustdoc", "advisories"})


class Skips(unittest.TestCase):
    def advisories(self, fetch, check):
        program = Path(self.enterContext(tempfile.TemporaryDirectory())) / "cargo-deny"
        program.write_text(f'#!/bin/sh\nif [ "$2" = fetch ]; then {fetch}; else {check}; fi\n')
        program.chmod(0o755)
        return advisories.problems(program)

    def test_advisories_are_skipped_only_without_a_database(self):
        self.assertRaises(advisories.NoDatabaseError, self.advisories, "false", "false")
        self.assertRaises(advisories.NoDatabaseError, self.advisories, "false", "true")
        self.assertEqual(self.advisories("true", "true"), [])
        self.assertTrue(self.advisories("false", "echo advisories FAILED; false"))
        self.assertTrue(self.advisories("true", "false"))

    def test_the_needs_of_rust_tests_are_found(self):
        ignored = UNIT["ignored_tests"]()
        self.assertIn(("needs IPv6", "the_commands_work_over_ipv6_alone"), ignored)
        self.assertIn(("takes minutes", "every_byte_of_a_small_store"), ignored)
