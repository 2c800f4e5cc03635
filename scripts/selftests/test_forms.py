"""The lints of Rust's style: dense forms, and examples in comments."""

import subprocess
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from rules import dense_forms, doctests, tree


def forms(code):
    return [form for form, _ in dense_forms.forms_in(code)]


class DenseForms(unittest.TestCase):
    def test_each_form_is_found(self):
        for code, form in {
            "let (a, mut b) = (x, y);": "tuple-let",
            'let (a, b): (u8, &str) =\n    (f(1, 2), ")");': "tuple-let",
            "is_due.then(|| 1)": "hidden-if",
            "is_due\n    .then_some(1)": "hidden-if",
            "x.filter(|_| is_due)": "hidden-if",
            "x.map(|it| it.a)": "it",
            "x.fold(0, move |sum, (_, &it)| sum + it)": "it",
            "let f = |it: &Job<'_>| 1;": "it",
        }.items():
            self.assertEqual(forms(code), [form], code)

    def test_plain_code_is_not_counted(self):
        for code in (
            "let (sender, receiver) = channel(1, 2);",
            "let (a, b) = (x, y).min(z);",
            "let (Some(a), Some(b)) = (x, y) else { return };",
            "if let (a, 1) = (x, y) { b(); }",
            "a.cmp(b).then_with(|| c); x.filter(|job| job.a).and_then(f)",
            "x.map(|item| item.a | it | b); a || f(it) || b",
            '// x.then(|it| 1)\nlet a = "let (a, b) = (x, y);";',
        ):
            self.assertEqual(forms(code), [], code)

    def test_no_count_of_a_folder_may_rise_and_only_a_fall_is_recorded(self):
        root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        subprocess.run(["git", "init", "-q", root], check=True)
        self.enterContext(mock.patch.object(tree, "ROOT", root))
        self.enterContext(mock.patch.object(dense_forms, "RECORD", root / "record.tsv"))

        def risen(**counts):
            for folder, count in counts.items():
                (root / folder).mkdir(exist_ok=True)
                (root / folder / "a.rs").write_text("x.map(|it| 1);\n" * count)
            return [line.split(":")[0] for line in dense_forms.problems()]

        dense_forms.RECORD.write_text("folder\na\t0\t0\t2\nb\t0\t0\t1\n")
        self.assertEqual(risen(a=2, b=1), [])
        self.assertEqual(risen(a=1, b=2, new=1), ["b", "new"])
        dense_forms.record()
        self.assertEqual(risen(a=2), ["a", "b", "new"])
        self.assertEqual(risen(a=1, b=1, new=0), [])


class Doctests(unittest.TestCase):
    def examples(self, *lines):
        return list(doctests.examples_in("\n".join(f"/// {line}".rstrip() for line in lines)))

    def test_rust_in_a_comment_is_found(self):
        for word in ("", "rust", "no_run", "ignore"):
            self.assertEqual(self.examples("Adds.", "", f"```{word}", "a();", "```"), [3])
        self.assertEqual(self.examples("Adds.", "", "    a();", "    b();"), [3])

    def test_other_blocks_are_no_examples(self):
        self.assertEqual(self.examples("```text", "", "    a", "```", "Adds", "    more."), [])
        self.assertEqual(self.examples("- One", "", "    more of it"), [])
