"""Apache's rocketmq-test. upstream.txt names its tests, so that choosing one needs no Java."""

import os
import re
import sys
import zipfile

import packages
import pytest
import upstream
from harness import command, needs
from harness.fixtures import scratch, selected

pytestmark = [pytest.mark.soak, pytest.mark.xdist_group("upstream"), pytest.mark.timeout(2400)]

PACKAGE = "org.apache.rocketmq.test."
QUICK = r"ChinaPropIT|MessageUserPropIT|OrderMsgIT"
TESTS = (packages.HERE / "upstream.txt").read_text().splitlines()
REASONS = dict(row.split("\t") for row in (packages.HERE / "upstream.tsv").read_text().splitlines())


def classes():
    """Returns the classes of the package that suit Waybill."""
    unsuited = tuple(PACKAGE + name.removesuffix("*") for name in REASONS if name.endswith("*"))
    jar = next(packages.jars("upstream").glob("rocketmq-test-*-tests.jar"))
    with zipfile.ZipFile(jar) as archive:
        files = sorted(name for name in archive.namelist() if re.search(r"(IT|Test)\.class", name))
    names = [name.removesuffix(".class").replace("/", ".") for name in files]
    return [name for name in names if not name.startswith(unsuited)]


def classes_of(tests):
    return {PACKAGE + name.rpartition(".")[0] for name in tests}


@pytest.fixture(scope="module")
def results(request):
    """Runs the classes of the selected tests. Gives the verdict and the remark of each test."""
    needs.programs("openssl", *needs.JAVA)
    left_out = classes_of(TESTS) - classes_of(selected(request, "name"))
    names = [name for name in classes() if name not in left_out]
    with scratch(request) as folder:
        upstream.install(folder)
        # Some tests connect to addresses that they decode from made-up message ids.
        words = [*needs.isolation(), sys.executable, upstream.__file__, folder, *names]
        variables = {"PYTHONPATH": os.pathsep.join(sys.path), "TMPDIR": folder}
        variables["WAYBILL_BIN_DIR"] = command.WAYBILL.parent
        said = command.run(*words, env=variables, timeout=None)
        lines = re.findall(rf"(?m)^(ok|FAILED|ignored) {PACKAGE}([^\s,]+)(.*)", said)
        found = {name: (verdict, remark) for verdict, name, remark in lines}
        assert not (new := sorted(found.keys() - TESTS)), f"add to upstream.txt: {new}"
        yield found


@pytest.mark.parametrize(
    "name",
    [pytest.param(it, marks=[pytest.mark.quick] if re.search(QUICK, it) else []) for it in TESTS],
)
def test_apache(results, name):
    verdict, remark = results[name]
    if verdict == "ignored":
        pytest.skip("ignored by its authors")
    if verdict == "FAILED" and ".".join(name.partition("[")[0].split(".")[-2:]) in REASONS:
        pytest.skip("listed with their reasons in upstream.tsv")
    assert verdict == "ok", remark
