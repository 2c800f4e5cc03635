"""Builds the Spring application of the check `labelled-spring`, into a folder that pods mount."""

import shutil
import sys

from house import ROOT

FOLDER = ROOT / ".cache/spring-worker"
SOURCE = ROOT / "tests/kubernetes/scenarios/pools/workers/SpringWorker.java"


def build() -> None:
    sys.path += [str(ROOT / "tests"), str(ROOT / "tests/conformance/java-library")]
    import java_build

    jars = java_build.starter_jars()
    shutil.rmtree(FOLDER, ignore_errors=True)
    java_build.compile_into(FOLDER / "classes", jars, SOURCE)
    for jar in jars:
        shutil.copy(jar, FOLDER)
