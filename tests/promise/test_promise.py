"""Today's programs answer the scripts as the releases did, by the records of their answers."""

import pytest
from harness.command import WAYBILL
from transcripts import SCRIPTS, broken, play, read_lines, record_of, releases_of


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.stem)
def test_a_script_gets_the_answers_of_every_release(script, folder):
    answers, problems = play(script, WAYBILL.parent, folder), []
    for release in releases_of(script):
        recorded = read_lines(record_of(release, script))
        found = broken(recorded, answers, release.corrected("scripts"))
        problems += [f"{release.version}: {it}" for it in found]
    assert not problems, "\n".join(problems)
