"""The comparison with the releases can fail."""

import os
import subprocess

import pytest
from last_release import LAST, RELEASES, read_rows
from own_suites import Run, judge, read_results, suites_of, terminal_in
from side_by_side import next_run
from timings import Timing, slowdowns
from transcripts import broken, differences


@pytest.mark.parametrize("now", [{}, {"a": []}, {"a": [1, 1]}, {"a": [2]}, {"a": [True]}, "a"])
def test_json_may_only_gain_keys(now):
    assert not list(differences({"a": [1]}, {"a": [1], "b": 2}))
    assert list(differences({"a": [1]}, now))


def test_only_corrected_lines_may_differ_and_they_must():
    then, now = ([{"line": "waybill  # wrong", "exit": code}] for code in (0, 2))
    assert not broken(then, then, set()) and not broken(then, now, {"wrong"})
    assert broken(then, now, {"other"}) and broken(then, then, {"wrong"})
    assert broken(then, [], set())


SAMPLES = {
    "0.3.0 examples": ["good.py: ok", "bad.py: FAIL: late"],
    "0.3.0 clients": ["   1.5s go      good  ✓     fine", "  12.0s go      bad   FAIL  late"],
    "0.3.0 remoting": ["ok good", "FAILED bad: 1, not 2", "ok bad"],
    "0.3.0 commands": ["  PASS [ 1s] a::b d", "  SLOW [>60s] a::b c", "  TIMEOUT [600s] a::b c"],
    "0.3.0 old-broker": ["  9.1s a kill   java  on   ✓     1 s", "  9.9s a kill  java  off  FAIL "],
    "0.4.0 remoting": ["PASSED a.py::good[1 s]", "FAILED a.py::bad[1 s] - late", "FAILED a: 1"],
    "0.4.0 python": ["PASSED a.py::good", "PASSED a.py::untidy", "ERROR a.py::untidy - left over"],
    "0.4.0 typescript": [
        '\t<testsuite name="group" time="1" failures="1">',
        '\t\t<testcase name="good" time="1" classname="test"/>',
        '\t\t<testcase name="bad" time="1" classname="test" failure="late">',
    ],
}


@pytest.mark.parametrize("sample", SAMPLES)
def test_the_lines_of_every_suite_are_read(sample):
    version, name = sample.split()
    suite = suites_of(RELEASES[version])[name]
    assert list(read_results(suite, SAMPLES[sample]).values()) == [True, False]


def test_only_listed_checks_may_fail_and_they_must():
    assert not judge({"a": True, "b": False}, {"b"}, set(), 1)
    assert len(judge({"a": True, "b": False}, {"a"}, set(), 1)) == 2


def test_a_check_that_fails_by_chance_excuses_no_other():
    assert not judge({"a": True}, set(), {"a"}, 0) and not judge({"a": False}, set(), {"a"}, 1)
    assert judge({"a": False, "b": False}, set(), {"a"}, 1) == ["b fails: mend it"]


def test_a_row_excuses_only_its_release_its_suite_and_its_kind():
    assert RELEASES["0.3.0"].by_chance("old-broker")
    assert not RELEASES["0.4.0"].by_chance("old-broker")
    assert not RELEASES["0.3.0"].by_chance("old-sidecar")
    assert not RELEASES["0.3.0"].corrected("old-broker")


@pytest.mark.parametrize("row", ["0.3.0 a b why", "0.3.0 a b often why", "0.0.1 a b wrong why"])
def test_a_row_that_excuses_nothing_is_refused(row):
    with pytest.raises(ValueError, match="release"):
        read_rows("heading\n" + row.replace(" ", "\t"))


def test_a_suite_that_breaks_off_fails():
    assert judge({}, set(), set(), 0) and judge({"a": True}, set(), set(), 101)
    # A listed failure must not hide that the time limit has ended the suite.
    assert judge({"a": False}, {"a"}, set(), 124)


def test_suites_share_the_cores_and_one_with_tight_limits_runs_alone():
    remoting = Run(LAST, "remoting")
    python = Run(LAST, "python")
    cores = python.suite.cores
    assert next_run([remoting, python], [], cores) == remoting
    assert next_run([python], [remoting], 1000) is None
    assert next_run([remoting, python], [python], 2 * cores) == python
    assert next_run([remoting, python], [python], 1.5 * cores) is None


def test_a_load_may_take_only_a_margin_longer_than_with_any_release():
    releases = {"quick": Timing(20, is_finished=True), "slow": Timing(9, is_finished=False)}
    assert not slowdowns(Timing(45, is_finished=True), releases)
    assert slowdowns(Timing(46, is_finished=True), releases) == [
        "it took 20 s with quick, and takes 46 s"
    ]
    assert slowdowns(Timing(150, is_finished=False), {})


def test_a_command_on_a_terminal_keeps_its_streams_and_its_exit_code(folder):
    script = "test -t 0 -a -t 1 -a -t 2 && ! read answer && echo out && echo err >&2; exit 3"
    done = subprocess.run(
        [terminal_in(folder), "-c", script],
        env=os.environ | {"WAYBILL_UNDER_TEST": "sh"},
        capture_output=True,
        timeout=30,
    )
    assert (done.returncode, done.stdout, done.stderr) == (3, b"out\n", b"err\n")
