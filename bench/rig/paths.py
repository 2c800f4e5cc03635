"""Where things are; makes the modules of scripts/ and tests/conformance/ importable."""

import os
import pathlib
import sys

HERE = pathlib.Path(__file__).resolve().parent.parent
ROOT = HERE.parent
RELEASE = pathlib.Path(os.environ.get("WAYBILL_BENCH_DIR", ROOT / "target" / "release"))
TRIAL = ROOT / ".cache" / "bench" / "trial"

for folder in ("scripts", "tests", "tests/conformance", "tests/conformance/apache"):
    sys.path.insert(0, str(ROOT / folder))
