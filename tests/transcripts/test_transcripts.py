"""The manual's commands give the recorded exit codes, kinds of error and output.

Users' scripts rely on these answers, so a JSON object may only gain keys. For any other change, add
an upgrade step to the changelog, and record the answers again with `--record`.
"""

import pytest
from harness.command import WAYBILL
from transcripts import SCRIPTS, broken, differences, play, read_lines, record_of, write_lines


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.stem)
def test_a_script_gets_the_recorded_answers(script, folder, pytestconfig):
    answers = play(script, WAYBILL.parent, folder)
    if pytestconfig.getoption("record"):
        write_lines(record_of(script), answers)
    problems = broken(read_lines(record_of(script)), answers)
    assert not problems, "\n".join(problems)


@pytest.mark.parametrize("now", [{}, {"a": []}, {"a": [1, 1]}, {"a": [2]}, {"a": [True]}, "a"])
def test_json_may_only_gain_keys(now):
    assert not list(differences({"a": [1]}, {"a": [1], "b": 2}))
    assert list(differences({"a": [1]}, now))


def test_another_exit_code_or_script_is_reported():
    then, now = ([{"line": "waybill", "exit": code}] for code in (0, 2))
    assert not broken(then, then)
    assert broken(then, now) and broken(then, [])
