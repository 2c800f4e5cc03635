"""`make soak` runs what the tiers leave out, the due stages first, and records each result."""

import contextlib
import io
import runpy
import subprocess
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import soak
import stages
from runner.inputs import Tree
from stages import ROOT, Stage

TEST = runpy.run_path(str(ROOT / "scripts" / "test"))
FIRST = ("setup", "build")
RUNNER = "tests/kubernetes/run"


def listed(*options: str) -> list[str]:
    """Returns a line for each check on Kubernetes that these options choose."""
    command = [str(ROOT / RUNNER), "--list", *options]
    return subprocess.check_output(command, text=True, timeout=60).splitlines()


class Soak(unittest.TestCase):
    def test_every_long_check_on_kubernetes_has_a_stage(self) -> None:
        commands = " ".join(word for stage in TEST["soak_stages"]() for word in stage.command)
        words = commands.replace("'", "").split()
        named = [f"--only={words[at + 1]}" for at, word in enumerate(words) if word == "--only"]
        long = {line.split()[0] for line in listed() if "[soak]" in line}
        self.assertEqual(long - {line.split()[0] for line in listed(*named)}, set())

    def test_the_record_has_every_stage(self):
        known = {stage.name for stage in TEST["soak_stages"]()}
        self.assertEqual(set(soak.read()), known, "`scripts/test --due` adds missing rows")


def shell(name, script="true", **more):
    return Stage(name, ["sh", "-c", script], 30, **more)


def names(chosen):
    return [stage.name for stage in chosen]


def row(name, last_pass, date=None):
    """Returns the row of a pass, or of a failure at the later `date`."""
    result = "failed" if date else "passed"
    return soak.Row(name, "0000000", date or last_pass, result, "1", last_pass, soak.NEVER)


class Record(unittest.TestCase):
    def setUp(self):
        self.root = root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        for name in ("tests", "docs", "charts"):
            (root / name).mkdir()
            (root / name / "file").touch()
        (root / ".gitignore").write_text("logs")
        self.enterContext(mock.patch.multiple(soak, ROOT=root, RECORD=root / "tests/soak.tsv"))
        self.enterContext(mock.patch.object(stages, "LOGS", root / "logs"))
        self.printed = self.enterContext(contextlib.redirect_stdout(io.StringIO()))
        soak.git("init")
        self.given()

    def given(self, *rows):
        soak.write({row.stage: row for row in rows})

    def commit(self):
        author = ["-c", "user.name=a", "-c", "user.email=a@example.org", "-c", "commit.gpgsign=no"]
        soak.git(*author, "commit", "--allow-empty", "--message=a").check_returncode()
        return soak.head()

    def run_soak(self, *long, words=("--soak",)):
        """Runs `scripts/test` with these soak stages, and returns its exit code."""
        stand_ins = {
            "ROOT": self.root,
            "stages": lambda: [shell(name, essential=True, needs=()) for name in FIRST],
            "soak_stages": lambda: list(long),
        }
        with (
            mock.patch.dict(TEST["main"].__globals__, stand_ins),
            mock.patch("sys.argv", ["test", *words]),
            contextlib.chdir(ROOT),
        ):
            return TEST["main"]()

    def test_each_stage_rewrites_its_own_row_and_a_failure_keeps_the_last_pass(self):
        commit, other = self.commit(), row("other", "2020-01-01")
        self.given(row("good", "2020-01-02"), row("bad", "2020-01-03"), other)
        code = self.run_soak(shell("good"), shell("bad", "false"), shell("new", "false"))
        self.assertEqual(code, 1)
        rows = soak.read()
        self.assertEqual(rows.pop("other"), other)
        self.assertEqual(
            {name: (row.commit, row.result, row.last_pass) for name, row in rows.items()},
            {
                "good": (commit, "passed", rows["good"].date),
                "bad": (commit, "failed", "2020-01-03"),
                "new": (commit, "failed", soak.NEVER),
            },
        )
        self.assertGreater(rows["good"].date, "2020-01-03")

    def test_a_stage_that_skips_every_check_has_not_passed(self):
        failure = row("broken", "2020-01-01", date="2020-01-02")
        self.given(failure, row("old", "2020-01-01"))
        skips = "echo '0 passed, 0 failed, 2 skipped'"
        self.run_soak(*(shell(name, skips) for name in ("new", "old", "broken")))
        rows = soak.read()
        self.assertEqual(rows.pop("broken"), failure)
        self.assertEqual(
            {name: (row.result, row.last_pass) for name, row in rows.items()},
            {"new": ("skipped", soak.NEVER), "old": ("skipped", "2020-01-01")},
        )

    def test_a_stage_that_has_never_run_has_a_row_and_is_due(self):
        self.given(old := row("old", "2020-01-01"))
        soak.add_missing([shell("old"), shell("new")])
        self.assertEqual((soak.read()["old"], soak.read()["new"].result), (old, "not run"))
        self.assertEqual(soak.due([shell("new")], Tree(self.root)), ["new: no recorded run"])

    def test_the_oldest_pass_runs_first_and_is_recorded_before_the_next_starts(self):
        self.given(row("second", "2020-01-02"), row("first", "2020-01-01"))
        self.commit()
        second = shell("second", f"grep '^first.{soak.head()}' {soak.RECORD}")
        self.assertEqual(self.run_soak(second, shell("first")), 0)

    def test_stages_without_a_pass_come_first_and_take_turns(self):
        self.given(
            row("passed", "2020-01-02"),
            row("broken", "2020-01-01", date="2020-01-05"),
            row("tried-again", soak.NEVER, date="2020-01-04"),
            row("tried", soak.NEVER, date="2020-01-03"),
        )
        long = [shell(name) for name in ("passed", "broken", "tried-again", "tried", "new")]
        expected = ["new", "tried", "tried-again", "broken", "passed"]
        self.assertEqual(names(soak.in_order(long, Tree(self.root))), expected)

    def test_a_release_is_packed_before_it_is_installed(self):
        long = TEST["soak_stages"]()
        self.given(*(row(stage.name, "2020-01-01") for stage in long if stage.name != "packed"))
        self.assertEqual(names(soak.in_order(long, Tree(self.root)))[:2], ["release", "packed"])

    def test_the_budget_starts_after_the_build_and_parts_no_chain(self):
        chosen = [shell("build", essential=True), shell("a"), shell("b")]
        chosen += [shell("c", continues=True), shell("d"), shell("e")]
        started = []
        # Each stage takes 40 minutes.
        budget = soak.Budget(60, clock=lambda: len(started) * 40 * 60)
        for stage in chosen:
            if budget.allows(stage):
                started.append(stage.name)
        self.assertEqual(started, ["build", "a", "b", "c"])

    def test_a_stage_beyond_the_budget_is_named_and_keeps_its_row(self):
        with mock.patch.object(soak.Budget, "allows", lambda _, stage: stage.name != "b"):
            self.run_soak(shell("a"), shell("b"), shell("c"), words=("--soak", "--minutes=1"))
        self.assertEqual(list(soak.read()), ["a", "c"])
        self.assertIn("b: left for the next run", self.printed.getvalue())

    def test_exactly_the_stages_whose_inputs_have_changed_are_due_and_run_first(self):
        long = [shell("chart", folders=("charts",)), shell("book", folders=("docs",))]
        long += [shell("everything"), shell("broken", "false", folders=())]

        def due():
            return [line.split(":")[0] for line in soak.due(long, Tree(self.root))]

        self.run_soak(*long)
        self.commit()
        self.assertEqual(due(), ["broken"])
        (self.root / "docs/file").write_text("changed")
        self.assertEqual(due(), ["book", "everything", "broken"])
        self.assertEqual(names(soak.in_order(long, Tree(self.root)))[-1], "chart")
        self.run_soak(*long, words=("book",))
        self.assertEqual(due(), ["everything", "broken"])

    def test_a_pass_of_unknown_inputs_is_due(self):
        self.given(row("old", "2020-01-01"))
        for folders in ((), ("misnamed",)):
            self.assertTrue(soak.due([shell("old", folders=folders)], Tree(self.root)))
