"""The inputs of the real stages, with files that are changed only in memory."""

import dataclasses
import runpy
import unittest
from pathlib import Path

from runner.inputs import File, Tree
from stages import ROOT, SPARE

TEST = runpy.run_path(str(ROOT / "scripts" / "test"))
TIERS = [stage for stage in TEST["stages"]() if stage.folders is not None]
EVERY = TEST["stages"]() + TEST["soak_stages"]()


class Inputs(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.tree = Tree(ROOT)
        cls.inputs = {stage.name: cls.tree.inputs(stage) for stage in EVERY}

    def repeated_by(self, path):
        self.assertIn(path, self.tree.files)
        return {stage.name for stage in TIERS if path in self.inputs[stage.name]}

    def test_a_change_in_each_input_changes_the_hash(self):
        tree = self.tree
        for stage in TIERS:
            before = tree.hash(stage)
            crates = [Path(tree.manifests[crate]).with_name("src") for crate in stage.programs]
            for place in [*stage.folders, *map(str, crates), "Cargo.lock"]:
                path = max(tree.below[place])
                original = tree.files[path]
                tree.files[path] = File(original.content + b"\n", original.is_executable)
                after = tree.hash(stage)
                tree.files[path] = original
                self.assertNotIn(after, (before, None), f"{stage.name}: {path}")

    def test_a_page_repeats_only_its_readers(self):
        self.assertEqual(self.repeated_by("docs/decisions.md"), set())
        long = {"rust", "contract", "e2e"}
        self.assertEqual(self.repeated_by("docs/workers.md") & long, {"contract"})
        self.assertEqual(self.repeated_by("docs/cli.md") & long, {"rust"})
        self.assertLessEqual({"python", "e2e"}, self.repeated_by("README.md"))

    def test_the_prose_of_the_front_page_repeats_only_the_stages_that_read_everything(self):
        stages = [stage for stage in EVERY if stage.name in ("e2e", "release")]
        page = self.tree.text("README.md")
        for old, new, repeated in [
            ("The licence is", "Its licence\nis", {"release"}),
            ("--create-namespace", "--atomic", {"e2e", "release"}),
            ("e2e:quickstart end", "end", {"e2e", "release"}),
            ("## Where to start", "## Start", {"e2e", "release"}),
        ]:
            self.assertIn(old, page)
            edited = File(page.replace(old, new).encode())
            tree = Tree(ROOT, self.tree.files | {"README.md": edited})
            changed = {stage.name for stage in stages if tree.hash(stage) != self.tree.hash(stage)}
            self.assertEqual(changed, repeated, old)

    def test_the_operator_and_a_library_leave_other_suites_alone(self):
        others = {"conformance", "remoting", "objects", "sim"}
        operator = self.repeated_by("operator/src/main.rs")
        self.assertEqual(operator & {"rust", "e2e", "contract", *others}, {"rust", "e2e"})
        library = self.repeated_by("clients/python/src/waybill/__init__.py")
        self.assertEqual(library & {"python", "celery", "rust", *others}, {"python", "celery"})

    def test_the_guided_build_repeats_the_stages_that_run_it(self):
        building = [stage.name for stage in EVERY if "make binaries" in " ".join(stage.command)]
        self.assertTrue(building)
        for name in building:
            self.assertLessEqual({"scripts/pgo", "bench/train"}, self.inputs[name], name)

    def test_a_crate_repeats_all_that_is_built_from_it(self):
        expected = {stage.name for stage in TIERS if stage.programs} | {"rust"}
        self.assertLessEqual(expected, self.repeated_by("crates/protocol/src/lib.rs"))

    def test_an_input_that_the_code_mentions_need_not_be_named(self):
        stage = TEST["suite"]("new", "tests/conformance/test_new.py", 1)
        for code, path in {
            "from forwarder import Forwarder": "tests/conformance/failures/forwarder.py",
            "import waybill": "clients/python/src/waybill/__init__.py",
            'run("waybill-operator", "crds")': "operator/src/main.rs",
            'ROOT / "examples"': "examples/quickstart.yaml",
            'f"{ROOT}/clients/typescript/dist/index.js"': "clients/typescript/src/index.ts",
            'DOCS / "decisions.md"': "docs/decisions.md",
        }.items():
            self.tree.files[stage.folders[0]] = File(code.encode())
            tree = Tree(ROOT, dict(self.tree.files))
            del self.tree.files[stage.folders[0]]
            self.assertIn(path, tree.inputs(stage), code)

    def test_a_soak_stage_has_the_same_hash_in_every_checkout(self):
        [stage] = [stage for stage in EVERY if stage.name == "slots"]
        moved = dataclasses.replace(stage)
        moved.command = [word.replace(str(ROOT), "/elsewhere") for word in stage.command]
        moved.env = {key: text.replace(str(ROOT), "/elsewhere") for key, text in stage.env.items()}
        there = Tree(Path("/elsewhere"), self.tree.files)
        self.assertEqual(there.hash(moved), self.tree.hash(stage))


class Order(unittest.TestCase):
    def test_a_stage_stands_after_those_that_it_needs(self):
        for at, stage in enumerate(EVERY):
            self.assertLessEqual(set(stage.needs), {other.name for other in EVERY[:at]}, stage.name)

    def test_spare_time_keeps_no_lock_from_a_later_stage(self):
        for at, stage in enumerate(TEST["stages"]()):
            wanted = {lock for later in TEST["stages"]()[at + 1 :] for lock in later.locks}
            if stage.cores == SPARE:
                self.assertFalse(wanted.intersection(stage.locks), stage.name)
