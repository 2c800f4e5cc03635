"""Builds each release from the Git history, and verifies its records."""

import json
import shutil

import pytest
import yaml
from last_release import RELEASES
from transcripts import (
    RECORDED,
    SCRIPTS,
    broken,
    play,
    read_lines,
    record_of,
    releases_of,
    write_lines,
)

pytestmark = [pytest.mark.soak, pytest.mark.timeout(3600), pytest.mark.xdist_group("releases")]


@pytest.fixture(scope="module", params=RELEASES)
def release(request):
    release = RELEASES[request.param]
    release.prepare()
    release.build_if_missing()
    return release


def test_the_recorded_answers_are_those_of_the_release(release, folder, pytestconfig):
    problems = []
    for script in (it for it in SCRIPTS if release in releases_of(it)):
        (folder / script.stem).mkdir()
        answers = play(script, release.programs, folder / script.stem)
        if pytestconfig.getoption("record"):
            write_lines(record_of(release, script), answers)
        problems += broken(read_lines(record_of(release, script)), answers, set())
    assert not problems, "\n".join(problems)


def manifests(release):
    """Returns the resources of its examples, and those that its `waybill import` wrote."""
    texts = [path.read_text() for path in sorted(release.tree.glob("examples/*.yaml"))]
    answers = read_lines(RECORDED / release.version / "settings.jsonl")
    texts += [it["output"] for it in answers if str(it["output"]).startswith("apiVersion:")]
    objects = [it for text in texts for it in yaml.safe_load_all(text)]
    return [it for it in objects if "waybill.dev/" in it["apiVersion"] or it["kind"] == "Secret"]


def test_the_recorded_conditions_are_those_of_its_operator(release, folder, pytestconfig):
    write_lines(folder / "manifests.jsonl", manifests(release))
    release.cargo("test", "--test=operator", WAYBILL_RECORD_IN=str(folder))
    assert json.loads((folder / "conditions.json").read_text())
    for name in ("manifests.jsonl", "conditions.json"):
        if pytestconfig.getoption("record"):
            shutil.copy(folder / name, RECORDED / release.version)
        assert (folder / name).read_text() == (RECORDED / release.version / name).read_text()
