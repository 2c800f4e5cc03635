"""Runs the other checks with the oldest supported Celery. scripts/tools.txt has the newest."""

import os
import re
import sys
from pathlib import Path

import pytest
from harness import ROOT, command, installs


@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_the_oldest_version():
    project = (ROOT / "clients/python/pyproject.toml").read_text()
    oldest = re.search(r'"celery>=([\d.]+)', project)[1] + ".0"
    packages = ["kombu==5.5.2", "billiard==4.2.1", "redis==5.2.1", f"celery=={oldest}"]
    paths = os.pathsep.join(str(installs.pip(it)) for it in packages)
    variables = {"PYTHONPATH": paths, "WAYBILL_BIN_DIR": str(command.WAYBILL.parent)}
    assert oldest in command.run(sys.executable, "-m", "celery", "--version", env=variables)
    selection = ["-m", "soak or not soak", "-k", "not (oldest or many_delayed or 1000 or drawn)"]
    words = [sys.executable, "-m", "pytest", Path(__file__).parent, *selection]
    command.run(*words, env=variables, cwd=ROOT, timeout=1500)
