"""Reads the JUnit report of a stage."""

import dataclasses
from pathlib import Path
from xml.etree import ElementTree


@dataclasses.dataclass
class Report:
    """The names of the checks, each in one field, with the reasons of those that did not pass."""

    passed: set[str]
    failed: dict[str, list[str]]
    skipped: dict[str, str]

    def counts(self) -> tuple[int, int, int]:
        """Returns how many checks passed, failed and were skipped."""
        return len(self.passed), len(self.failed), len(self.skipped)


def read(path: Path) -> Report | None:
    """Returns the report, or None if it is missing, cut off or without checks."""
    try:
        cases = ElementTree.parse(path).findall(".//testcase[@name]")
    except (OSError, ElementTree.ParseError):
        return None
    names, skipped = set(), {}
    failed: dict[str, list[str]] = {}
    # A check that fails, and whose clean-up fails too, has two entries.
    for case in cases:
        names.add(name := f"{case.get('classname', '')} {case.get('name')}".strip())
        for child in case:
            if child.tag in ("failure", "error"):
                failed.setdefault(name, []).extend(child.get("message", "").splitlines())
            elif child.tag == "skipped":
                skipped[name] = child.get("message", "")
    skipped = {name: why for name, why in skipped.items() if name not in failed}
    return Report(names - {*failed, *skipped}, failed, skipped) if names else None
