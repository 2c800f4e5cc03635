"""The pages come from one state of the programs, and a run survives its stages."""

import contextlib
import dataclasses
import importlib.machinery
import importlib.util
import io
import pathlib
import subprocess
import sys
import tempfile
import unittest
from unittest import mock
from xml.etree import ElementTree

from measures import plan
from report import figures, page, picture, subjects
from rig import paths
from rig.rows import Bar, Row

# The command itself, which has no .py.
loader = importlib.machinery.SourceFileLoader("bench_run", str(paths.HERE / "run"))
bench = importlib.util.module_from_spec(importlib.util.spec_from_loader("bench_run", loader))
loader.exec_module(bench)

ORIGIN = figures.Origin("aaa", "sources", figures.PLAIN_BUILD, "a machine")


class Report(unittest.TestCase):
    def setUp(self):
        self.folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def add(self, name, *rows, **changed):
        source = dataclasses.replace(ORIGIN, **changed)
        return figures.add(self.folder, source, name, figures.Measured("run", [*rows]))

    def page(self):
        return page.render(figures.read(self.folder))

    def test_a_stage_replaces_only_its_own_rows(self):
        self.add("start", Row("start: x", "ms", [400], None, Bar(500)))
        self.add("send", Row("send: y", "", [6], [2]))
        self.assertEqual(self.add("start", Row("start: x", "ms", [600], None, Bar(500))), [])
        self.assertIn("| start: x, ms | 600 |", self.page())
        self.assertIn("| send: y | 6.00 | 2.00 | 3.00 × |", self.page())
        self.assertNotIn("400", self.page())

    def test_the_page_has_no_bars(self):
        self.add("start", Row("start: x", "ms", [600], None, Bar(500)))
        table = "| measured | Waybill |\n|---|---|\n| start: x, ms | 600 |\n"
        self.assertIn(table, self.page())

    def test_stages_of_another_origin_are_dropped_and_named(self):
        for changed in ("sources", "build", "machine"):
            self.add("send", Row("send: y", "", [6]))
            dropped = self.add("start", Row("start: x", "", [1]), **{changed: "other"})
            self.assertEqual(dropped, ["send"])
            self.assertNotIn("send: y", self.page())

    def test_only_the_sources_of_programs_make_figures_stale(self):
        def git(*words):
            who = ["-c", "user.name=a", "-c", "user.email=a@b", "-c", "commit.gpgsign=false"]
            subprocess.run(["git", *who, *words], cwd=self.folder, check=True, capture_output=True)

        def after(name, text):
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(text)
            git("add", ".")
            git("commit", "-m", name)
            return figures.origin(None, "make")

        git("init")
        self.enterContext(mock.patch.object(paths, "ROOT", self.folder))
        first = after("broker/src/main.rs", "1")
        for name in ("README.md", "broker/README.md", "bench/run", "broker/tests/a.rs"):
            self.assertEqual(after(name, "x"), first, name)
        self.assertNotEqual(second := after("broker/src/main.rs", "2"), first)
        (self.folder / "broker/src/main.rs").write_text("3")
        self.assertNotEqual(dirty := figures.origin(None, "make"), second)
        self.assertTrue(dirty.commit.endswith("-dirty"))
        self.assertEqual(figures.origin(first.commit, "make"), first)

    def test_a_repeated_side_is_left_out(self):
        self.add("send", Row("send: y", "", [777], [111]).without("ours"))
        self.assertIn("| send: y | 111 | 7.00 × |", self.page())

    def test_the_picture_has_the_labelled_rows(self):
        self.add("send", Row("send: y", "", [6], [2], label="sends"), Row("send: z", "", [9], [1]))
        self.add("jobs", Row("jobs: x", "s", [61], [55], label="jobs & more"))
        drawn = ElementTree.fromstring(picture.render(figures.read(self.folder), figures.Figures()))
        texts = set(drawn.itertext())
        self.assertLessEqual({"sends", "3.0 ×", "61 s", "55 s"}, texts)
        self.assertNotIn("9.0 ×", texts)

    def test_each_build_has_its_own_page_and_its_title_in_the_picture(self):
        self.enterContext(mock.patch.object(paths, "HERE", self.folder))
        self.enterContext(contextlib.redirect_stdout(io.StringIO()))
        self.enterContext(mock.patch.object(figures, "git", return_value=["aaa"]))
        for options, rate in (([], 300), (["--guided"], 700)):
            row = Row("nats: send", "messages/s", [rate], [100], label="sends")
            with (
                mock.patch.dict(plan.STAGES, nats=lambda _, row=row: ([row], {}), clear=True),
                mock.patch.object(sys, "argv", ["bench/run", *options]),
            ):
                bench.record(bench.arguments())
        for name, own, other in (("RESULTS.md", 300, 700), ("guided/RESULTS.md", 700, 300)):
            text = (self.folder / name).read_text()
            self.assertIn(f"| {own} | NATS 100 |", text.partition("\n## ")[0])
            self.assertNotIn(f"| {other} |", text)
        drawn = (self.folder / "speed.svg").read_text()
        self.assertRegex(drawn, "(?s)cargo build --release.*3.0 ×.*Profile-guided.*7.0 ×")

    def test_every_stage_is_in_one_table(self):
        shown = [name for notes in subjects.SUBJECTS.values() for name in notes]
        self.assertCountEqual(shown, plan.STAGES)

    def test_a_failing_stage_does_not_end_the_run(self):
        stages = {
            "nats": lambda _: ([Row("nats: x", "", [1])], {}),
            "large": lambda _: 1 / 0,
            "start": lambda _: ([Row("start: y", "", [3])], {}),
        }
        with (
            mock.patch.dict(plan.STAGES, stages, clear=True),
            mock.patch.object(paths, "HERE", self.folder),
            mock.patch.object(figures, "origin", return_value=ORIGIN),
            mock.patch.object(sys, "argv", ["bench/run"]),
            contextlib.redirect_stdout(io.StringIO()),
            contextlib.redirect_stderr(io.StringIO()),
        ):
            self.assertEqual(bench.record(bench.arguments()), 1)
        self.assertEqual([*figures.read(self.folder).stages], ["nats", "start"])
        self.assertEqual((self.folder / "RESULTS.md").read_text(), self.page())
