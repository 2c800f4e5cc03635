"""The harness itself, and how a stage judges a run of pytest."""

import os
import subprocess
import sys

import pytest
import stages
from runner.process import Process

from harness import LIMIT_S, ROOT, command

PATH = f"{ROOT}/scripts:{ROOT}/tests:{ROOT}/tests/conformance"
PYTEST = [sys.executable, "-m", "pytest", "-c", ROOT / "pytest.ini", "-p", "harness.plugin"]
PYTEST += ["-p", "no:cacheprovider"]
PLAIN = {"PYTHONPATH": PATH, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
SUITE = """
import pytest

@pytest.fixture
def untidy():
    yield
    raise OSError("left over")

def test_good(): print("7 passed, 0 failed")
def test_bad(untidy): assert 1 == 2
def test_untidy(untidy): pass
def test_impossible(): pytest.skip("no moon")

@pytest.mark.soak
def test_good_for_hours(): pass
"""


@pytest.fixture
def sample(folder):
    (folder / "test_sample.py").write_text(SUITE)
    return [*PYTEST, "--rootdir", folder, "--confcutdir", folder, folder]


@pytest.mark.parametrize(("name", "chosen"), [("good", "good"), ("hours", "good_for_hours")])
def test_a_long_check_runs_only_on_purpose(sample, name, chosen):
    listed = command.run(*sample, "--collect-only", "-q", "-k", name, env=PLAIN)
    assert [it for it in listed.split() if "::" in it] == [f"test_sample.py::test_{chosen}"]


def test_a_stage_is_judged_by_its_own_report(sample, folder, monkeypatch, capfd):
    monkeypatch.setattr(stages, "LOGS", folder)
    report = folder / "report.xml"
    words = [*sample, f"--junitxml={report}"]
    outcome = Process(stages.Stage("sample", words, LIMIT_S, env=PLAIN, report=report)).wait()
    assert (outcome.passed, outcome.failed, outcome.skipped) == (1, 2, 1)
    assert outcome.skip_reason == "no moon"
    silent = Process(stages.Stage("sample", ["true"], LIMIT_S, report=report)).wait()
    assert (silent.passed, silent.failed) == (0, 1)
    stages.tell_failed([outcome])
    assert "  test_sample test_bad\n      assert 1 == 2\n" in capfd.readouterr().out


def test_pytest_leaves_the_environment_alone():
    assert "PYTEST_CURRENT_TEST" not in list(os.environ)


def test_two_processes_get_no_port_in_common():
    # By chance alone, they would share ten.
    script = "from harness.ports import port; print(*(port() for _ in range(300))); input()"
    words, pipe = [sys.executable, "-uc", script], subprocess.PIPE
    with command.running(*words, env=PLAIN, stdin=pipe, stdout=pipe) as first:
        both = first.stdout.readline() + command.run(*words, env=PLAIN, input="\n")
    assert len(set(both.split())) == 600


def test_a_command_ends_with_its_jobs():
    script = "set -m; sleep 600 & echo started; wait"
    with command.running("bash", "-c", script, stdout=subprocess.PIPE) as shell:
        assert shell.stdout.readline()
        command.kill(shell)
        # The job would keep the pipe open.
        shell.communicate(timeout=LIMIT_S)
