"""The libraries under test. A new one is a class with a `name` and `probe`, listed in LIBRARIES."""

import sys
from pathlib import Path

import java_build
from harness import ROOT, command, needs

PROBES = Path(__file__).with_name("probes")
BUILD_LIMIT_S = 600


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


class Go(Library):
    name = "go"

    def probe(self, folder, *options):
        needs.programs("go")
        build = ["go", "build", "-buildvcs=false", *options, "-o", folder / "probe"]
        command.run(*build, "./internal/probe", cwd=ROOT / "clients/go", timeout=BUILD_LIMIT_S)
        return [folder / "probe"]


class Java(Library):
    name = "java"

    def probe(self, folder):
        needs.programs(*needs.JAVA)
        jars = java_build.library_jars()
        return [*java_build.compile_into(folder, jars, PROBES / "Probe.java"), "Probe"]


LIBRARIES = (Python(), TypeScript(), Go(), Java())
