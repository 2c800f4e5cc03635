"""The comparison with the releases can fail."""

import os
import subprocess

import pytest
from own_suites import ON_TERMINAL, SUITES, judge, read_results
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


def test_the_lines_of_every_suite_are_read():
    samples = {
        "examples": ["good.py: ok", "bad.py: FAIL: late"],
        "clients": ["   1.5s go      good  ✓     fine", "  12.0s go      bad   FAIL  late"],
        "remoting": ["ok good", "FAILED bad: 1, not 2", "ok bad"],
        "commands": ["  PASS [ 1s] a::b good", "  SLOW [>60s] a::b c", "  TIMEOUT [600s] a::b c"],
        "old-broker": ["  9.1s a kill   java  on   ✓     1 s", "  9.9s a kill  java  off  FAIL  "],
    }
    for name, lines in samples.items():
        assert list(read_results(SUITES[name], lines).values()) == [True, False], name


def test_only_listed_checks_may_fail_and_they_must():
    assert not judge({"a": True, "b": False}, {"b"}, 1)
    assert len(judge({"a": True, "b": False}, {"a"}, 1)) == 2


def test_a_check_that_fails_by_chance_excuses_no_other():
    assert not judge({"a": True}, set(), 0, ("a",)) and not judge({"a": False}, set(), 1, ("a",))
    assert judge({"a": False, "b": False}, set(), 1, ("a",)) == ["b fails: mend it"]


def test_a_suite_that_breaks_off_fails():
    assert judge({}, set(), 0) and judge({"a": True}, set(), 101)


def test_a_command_on_a_terminal_keeps_its_streams_and_its_exit_code():
    script = "test -t 0 -a -t 1 -a -t 2 && ! read answer && echo out && echo err >&2; exit 3"
    done = subprocess.run(
        [ON_TERMINAL, "-c", script],
        env=os.environ | {"WAYBILL_UNDER_TEST": "sh"},
        capture_output=True,
        timeout=30,
    )
    assert (done.returncode, done.stdout, done.stderr) == (3, b"out\n", b"err\n")
