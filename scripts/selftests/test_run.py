"""Runs made-up stages in a checkout of their own: side by side, and only after a change."""

import contextlib
import io
import os
import runpy
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import stages
from runner import process
from stages import ROOT, SPARE, Stage

TEST = runpy.run_path(str(ROOT / "scripts" / "test"))
SKIPS_WITHOUT_TOOL = "command -v made-up-tool || echo '1 passed, 0 failed, 1 skipped'"


def shell(name, script="true", limit_s=60, needs=(), **more):
    """Returns a stage that notes its start, and its end unless the script exits."""
    noted = f"echo {name} >>.cache/started; {script}\ncode=$?; touch .cache/{name}; exit $code"
    return Stage(name, ["sh", "-c", noted], limit_s, needs=needs, **more)


def until(name):
    return f"until [ -e .cache/{name} ]; do sleep 0.02; done"


class Checkout(unittest.TestCase):
    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        subprocess.run(["git", "init", "-q", self.root], check=True)
        self.write(".gitignore", ".cache")
        self.write(".cache/bin/rustc", "#!/bin/sh").chmod(0o755)
        self.logs = self.root / ".cache/logs"
        self.enterContext(mock.patch.object(stages, "LOGS", self.logs))
        self.enterContext(mock.patch.object(process, "ROOT", self.root))
        self.enterContext(mock.patch("os.sched_getaffinity", return_value={0, 1}))
        self.enterContext(mock.patch.dict(os.environ, PATH=f"{self.root}/.cache/bin:/usr/bin:/bin"))

    def write(self, name, text="changed"):
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("a") as file:
            file.write(text + "\n")
        return path

    def started(self, chosen, *words):
        """Runs `scripts/test` with these stages, and returns the names of those that started."""
        noted = self.root / ".cache/started"
        noted.write_text("")
        stand_ins = {"stages": lambda *_: chosen, "soak_stages": list, "ROOT": self.root}
        with (
            mock.patch.dict(TEST["main"].__globals__, stand_ins),
            mock.patch("sys.argv", ["test", *words]),
            contextlib.chdir(ROOT),
            contextlib.redirect_stdout(io.StringIO()) as printed,
        ):
            self.code = TEST["main"]()
        self.said = printed.getvalue()
        return sorted(noted.read_text().split())


class SideBySide(Checkout):
    def test_stages_that_fit_run_together_and_their_lines_do_not_mix(self):
        first = shell("a", f"echo a1; touch .cache/a1; {until('b1')}; echo a2", cores=1)
        second = shell("b", f"{until('a1')}; echo b1; touch .cache/b1; printf b2", cores=1)
        self.started([first, second])
        self.assertIn("-- output of a\na1\na2\n", self.said)
        self.assertIn("-- output of b\nb1\nb2\n", self.said)
        self.assertEqual(self.said.splitlines()[-1], "2 passed, 0 failed")

    def test_a_failed_essential_stage_ends_the_others(self):
        setup = shell("setup", f"{until('pid')}; false", essential=True, cores=1)
        long = "echo $$ >.cache/new; mv .cache/new .cache/pid; exec sleep 600"
        chosen = [setup, shell("build", long, 600, cores=1), shell("later", needs=("setup",))]
        self.assertEqual(self.started(chosen), ["build", "setup"])
        self.assertEqual((self.code, self.said.splitlines()[-1]), (1, "0 passed, 1 failed"))
        self.assertFalse(Path("/proc", (self.root / ".cache/pid").read_text().strip()).exists())

    def test_spare_time_has_the_lowest_priority_and_a_limit_that_waits_for_the_others(self):
        spare = shell("spare", "nice; exec sleep 600", 0.1, cores=SPARE)
        logged = "until [ -s .cache/logs/spare.log ]; do sleep 0.02; done; sleep 0.4"
        self.started([spare, shell("other", logged)])
        self.assertIn("-- output of spare\n19\n", self.said)
        self.assertLess(self.said.index("other: ok"), self.said.index("spare: FAILED"))

    def test_the_table_has_the_cpu_seconds_of_each_stage_with_its_children(self):
        spin = f"{sys.executable} -c 'import time\nwhile time.process_time() < 0.6: pass'"
        self.started([shell("busy", spin, cores=1), shell("waits", until("busy"), cores=1)])
        rows = [line.split() for line in (self.logs / "stages.txt").read_text().splitlines()]
        column = rows[0].index("CPU")
        self.assertEqual([row[column] for row in rows if row[0] == "busy"], ["1"])


class Passes(Checkout):
    def setUp(self):
        super().setUp()
        self.write("Cargo.toml", '[workspace]\nmembers = ["broker", "operator", "crates/*"]')
        self.write("broker/Cargo.toml", '[package]\nname = "b"\n[dependencies]\ns.workspace = true')
        self.write("operator/Cargo.toml", '[package]\nname = "o"\n[dev-dependencies]\nb = "1"')
        self.write("crates/store/Cargo.toml", '[package]\nname = "s"')
        self.write("docs/a.md")
        self.write("charts/check")
        self.chart = shell("chart", needs=("build",), programs=("o",), folders=("charts",))

    def test_a_change_repeats_the_stages_that_depend_on_it(self):
        self.write("charts/check", 'read(ROOT / "docs" / "a.md")')
        chosen = [shell("build", folders=()), self.chart]
        chosen.append(shell("serve", programs=("b",), folders=()))
        self.assertEqual(self.started(chosen), ["build", "chart", "serve"])
        for path, expected in {
            "docs/b.md": [],
            "charts/README.md": [],
            "broker/tests/a.rs": [],
            "docs/a.md": ["chart"],
            "charts/new.yaml": ["chart"],
            "operator/src/main.rs": ["chart"],
            "crates/store/src/lib.rs": ["serve"],
            "unheard-of/file": ["build", "chart", "serve"],
        }.items():
            self.write(path)
            self.assertEqual(self.started(chosen), expected, path)
        (self.root / "docs/a.md").unlink()
        self.assertEqual(self.started(chosen), ["chart"])

    def test_the_closing_lines_count_a_stage_that_is_not_repeated(self):
        chosen = [shell("a", "echo '7 passed, 0 failed, 2 skipped'", folders=(), skips="no moon")]
        self.started(chosen)
        self.assertEqual(self.started(chosen), [])
        closing = ["7 passed, 0 failed, 2 skipped", "skipped: 2 in a (no moon)"]
        self.assertEqual(self.said.splitlines()[-2:], closing)
        self.assertIn("not repeated", self.said)

    def test_these_stages_always_run(self):
        chosen = [
            shell("fails", "false", folders=()),
            shell("misnamed", folders=("chrats",)),
            shell("silent"),
            shell("skips", "echo '0 passed, 0 failed, 1 skipped'", folders=()),
            shell("unknown", programs=("x",), folders=()),
        ]
        self.assertEqual(self.started(chosen), [stage.name for stage in chosen])
        self.assertEqual(self.started(chosen), [stage.name for stage in chosen])

    def test_a_name_or_the_option_runs_it_anyway_and_a_failure_ends_the_pass(self):
        chosen = [shell("a", "[ ! -e .cache/broken ]", folders=())]
        for words in ([], ["--again"], ["a"]):
            self.assertEqual(self.started(chosen, *words), ["a"])
        self.started(chosen)
        self.write(".cache/broken")
        self.started(chosen, "a")
        self.assertEqual((self.started(chosen), self.code), (["a"], 1))

    def test_a_skipped_check_runs_once_its_tool_is_there(self):
        chosen = [shell("a", SKIPS_WITHOUT_TOOL, folders=())]
        self.assertEqual([self.started(chosen), self.started(chosen)], [["a"], []])
        self.write(".cache/bin/made-up-tool").chmod(0o755)
        self.assertEqual(self.started(chosen), ["a"])
        self.assertEqual(self.said.splitlines()[-1], "1 passed, 0 failed")

    def test_another_command_or_setting_is_another_input(self):
        self.started([shell("a", folders=())])
        self.assertEqual(self.started([shell("a", ":", folders=())]), ["a"])
        with mock.patch.dict(os.environ, WAYBILL_TEST_OBJECTS="made up"):
            self.assertEqual(self.started([shell("a", folders=())]), ["a"])

    def test_no_pass_is_kept_for_programs_that_may_be_older_than_their_sources(self):
        chosen = [shell("build"), self.chart]
        self.started(chosen, "chart")
        self.assertIn("chart", self.started(chosen))

    def test_no_pass_is_kept_after_an_edit_during_the_run(self):
        chosen = [shell("build", "echo >charts/new"), self.chart]
        self.started(chosen)
        (self.root / "charts/new").unlink()
        self.assertIn("chart", self.started(chosen))
