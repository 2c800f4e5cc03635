"""The programs of examples/http, as they are."""

import subprocess
import sys
from pathlib import Path

from caller import Cluster
from harness import ROOT, needs
from harness.command import run, running
from harness.waiting import until

EXAMPLES = ROOT / "examples" / "http"
INTERPRETERS = {"sh": "sh", "py": sys.executable, "mjs": "node"}


def command(name: str, suffix: str, folder: Path) -> list[str]:
    source = str(EXAMPLES / f"{name}.{suffix}")
    if suffix in INTERPRETERS:
        return [INTERPRETERS[suffix], source]
    run("go", "build", "-o", f"{folder}/{name}", source, EXAMPLES / "call.go", timeout=600)
    return [f"{folder}/{name}"]


def test_first_job_over_http(cluster: Cluster, folder: Path) -> None:
    """In each language, the worker answers the first job."""
    needs.programs("curl", "jq", "node", "go")
    cluster.admin("topic create greetings")
    cluster.admin("group create greeters --results on")
    sidecar = cluster.sidecar
    variables = {"ROCKETMQ_ENDPOINTS": sidecar.address, "no_proxy": "*"}
    for suffix in (*INTERPRETERS, "go"):
        with running(*command("worker", suffix, folder), env=variables, stdout=subprocess.DEVNULL):
            assert run(*command("first_job", suffix, folder), env=variables) == "hello world\n"
        until("its poll ends", lambda: sidecar.server.metric("waybill_receives_waiting") == 0)
