"""The libraries under test. A new one is a class with a `name` and `probe`, listed in LIBRARIES."""

import sys
from pathlib import Path

from harness import ROOT, needs

PROBES = Path(__file__).with_name("probes")


class Library:
    name = ""
    refuses = ()  # names in values.py
    variables = {}

    def probe(self, folder):
        """Returns the probe's command, after any build into the folder. It may skip instead."""
        raise NotImplementedError


class Python(Library):
    name = "python"
    refuses = ("lone surrogate",)
    variables = {"PYTHONPATH": ROOT / "clients/python/src"}

    def probe(self, folder):
        return [sys.executable, PROBES / "probe.py"]


class TypeScript(Library):
    name = "typescript"
    refuses = ("2^63",)

    def probe(self, folder):
        needs.programs("node")
        return ["node", PROBES / "probe.mjs"]


LIBRARIES = (Python(), TypeScript())
