"""The checks of the manual find what they are for."""

import subprocess
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from rules import manual, tree

TASK = "# Task\n```python\n```\n```ts\n```\nA popular [link](topics.txt).\n"
RULE = "# Rule\nA process group gets `topic`.\n```sh\ncurl /topics/a/groups/a\n```\n"
GOOD = {
    "README.md": "```sh\nmake run  # a demo\n```\n",
    "docs/README.md": (
        "| Use | [A](a.md), [Task](guide/task.md), [Start](../README.md) |\n"
        "| **4. The rules** | [Rule](rule.md) |\n"
    ),
    "docs/rule.md": RULE,
    "README.zh-CN.md": "```sh\nmake run    # 演示\n```\n",
    "docs/a.md": "# A\n## Why `x`?\n## A\n```sh\n# comment\n```\n[1](#why-x) [2](a.md#a-1)\n",
    "docs/guide/task.md": TASK,
    "main.rs": '"see docs/a.md#why-x"',
}


def problems(changes):
    with tempfile.TemporaryDirectory() as folder:
        (Path(folder) / "docs/guide").mkdir(parents=True)
        for name, text in (GOOD | changes).items():
            (Path(folder) / name).write_text(text)
        subprocess.run(["git", "init", "-q", folder], check=True)
        root = Path(folder)
        with mock.patch.object(tree, "ROOT", root), mock.patch.object(manual, "ROOT", root):
            return manual.problems()


class Manual(unittest.TestCase):
    def test_a_sound_manual_passes(self):
        self.assertEqual(problems({}), [])

    def test_each_fault_is_named(self):
        for name, text, wanted in [
            ("README.zh-CN.md", "```sh\nmake demo\n```\n", "make demo"),
            ("README.zh-CN.md", "", "make run"),
            ("docs/b.md", "# B\n", "add docs/b.md"),
            ("other.md", "[a](docs/a.md#comment)", "#comment"),
            ("main.rs", '"see docs/gone.md"', "docs/gone.md"),
            ("rules.yaml", "runbook_url: docs/a.md#gone", "#gone"),
            ("main.rs", '"see docs/guide/gone.md"', "docs/guide/gone.md"),
            ("docs/guide/task.md", TASK + "Pass `--group`.", "'group'"),
            ("docs/guide/task.md", TASK.replace("```ts", "## Later\n```ts"), "begin with"),
            ("docs/rule.md", RULE + "A consumer waits.", "'consumer'"),
            ("docs/rule.md", RULE + "```sh\nwaybill work --topic a\n```\n", "'--topic'"),
        ]:
            with self.subTest(wanted):
                [problem] = problems({name: text})
                self.assertIn(wanted, problem)
