"""Tests of the comparison with the last release."""

import os
import subprocess
import unittest

from last_release import ON_TERMINAL, SUITES, judge, read_differences, read_results


class LastRelease(unittest.TestCase):
    def test_the_lines_of_every_suite_are_read(self) -> None:
        samples = {
            "clients": ["   1.5s go      good  ✓     fine", "  12.0s go      bad   FAIL  late"],
            "remoting": ["ok good", "FAILED bad: 1, not 2", "ok bad"],
            "commands": ["test good ... ok", "test bad ... FAILED", "test result: FAILED. 1"],
            "old-broker": [
                "  9.1s a kill   java  on   ✓     1 s",
                "  9.9s a kill  java  off  FAIL  ",
            ],
        }
        for name, lines in samples.items():
            self.assertEqual(list(read_results(SUITES[name], lines).values()), [True, False], name)
            read_differences(name)

    def test_only_listed_checks_may_fail_and_they_must(self) -> None:
        self.assertEqual(judge({"a": True, "b": False}, {"b", "not run"}, 1), [])
        self.assertEqual(len(judge({"a": True, "b": False}, {"a"}, 1)), 2)

    def test_a_suite_that_breaks_off_fails(self) -> None:
        self.assertTrue(judge({}, set(), 0))
        self.assertTrue(judge({"a": True}, set(), 101))

    def test_a_command_on_a_terminal_keeps_its_streams_and_its_exit_code(self) -> None:
        script = "test -t 0 -a -t 1 -a -t 2 && ! read answer && echo out && echo err >&2; exit 3"
        done = subprocess.run(
            [ON_TERMINAL, "-c", script],
            env=os.environ | {"WAYBILL_UNDER_TEST": "sh"},
            capture_output=True,
            check=False,
            timeout=30,
        )
        self.assertEqual((done.returncode, done.stdout, done.stderr), (3, b"out\n", b"err\n"))
