"""The programs of examples/http, as they are."""

import os
import signal
import subprocess
import sys
import tempfile

from rig import ROOT, Cluster, run, until

EXAMPLES = ROOT / "examples" / "http"
INTERPRETERS = {"sh": "sh", "py": sys.executable, "mjs": "node"}


def command(name: str, suffix: str, folder: str) -> list[str]:
    source = str(EXAMPLES / f"{name}.{suffix}")
    if suffix in INTERPRETERS:
        return [INTERPRETERS[suffix], source]
    run("go", "build", "-o", f"{folder}/{name}", source, EXAMPLES / "call.go", timeout=600)
    return [f"{folder}/{name}"]


def check_examples(cluster: Cluster) -> None:
    """In each language, the worker answers the first job."""
    cluster.admin("topic create greetings")
    cluster.admin("group create greeters --results on")
    sidecar = cluster.add_sidecar()
    variables = os.environ | {"ROCKETMQ_ENDPOINTS": sidecar.address, "no_proxy": "*"}
    folder = cluster.stack.enter_context(tempfile.TemporaryDirectory(prefix="waybill-"))
    for suffix in (*INTERPRETERS, "go"):
        with subprocess.Popen(
            command("worker", suffix, folder),
            env=variables,
            stdout=subprocess.DEVNULL,
            start_new_session=True,
        ) as worker:
            try:
                assert run(*command("first_job", suffix, folder), env=variables) == "hello world\n"
            finally:
                os.killpg(worker.pid, signal.SIGKILL)
        until("its poll ends", lambda: sidecar.metric("waybill_receives_waiting") == 0)
