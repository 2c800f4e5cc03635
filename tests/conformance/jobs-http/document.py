"""The OpenAPI document, in the hands of public tools."""

import json
import os
import tempfile
import venv
from pathlib import Path

from rig import ROOT, Cluster, Queue, run

EXAMPLES = os.environ.get("WAYBILL_OPENAPI_EXAMPLES", "200")
# A schema cannot say which fields exclude each other, or what a topic's type allows.
UNCHECKED = "positive_data_acceptance"
JOB = """
import sys
from waybill_client import Client
from waybill_client.api.jobs import ack, receive, send, status
from waybill_client.models import Ack, Message, Receive
client, name = Client(sys.argv[1], httpx_args={"trust_env": False}), "generated"
sent = send.sync(name, client=client, body=Message(body="world"))
(job,) = receive.sync(name, name, client=client, body=Receive()).messages
ack.sync(job.receipt_handle, client=client, body=Ack(result=f"hello {job.body}"))
print(status.sync(name, name, sent.message_id, client=client, wait_ms=1000).result)
"""


def installed(package: str) -> Path:
    """Returns the programs of a virtual environment with the package."""
    import environment

    folder = ROOT / "tests" / "conformance" / ".cache" / package.replace("==", "-")
    if not (folder / "installed").exists():
        venv.create(folder, with_pip=True, clear=True)
        pip = [folder / "bin" / "pip", "install", "--quiet", "--no-compile", package]
        environment.install(pip, environment.INSTALL_TIMEOUT_S)
        (folder / "installed").touch()
    return folder / "bin"


def download(cluster: Cluster) -> Path:
    """Returns a new folder with the document."""
    folder = Path(cluster.stack.enter_context(tempfile.TemporaryDirectory(prefix="waybill-")))
    (folder / "openapi.json").write_text(json.dumps(cluster.sidecar.call("openapi.json")))
    return folder


def check_schemathesis(cluster: Cluster) -> None:
    """Requests made from the document get the answers that it describes."""
    queue, folder = Queue(cluster, "drawn", "--type mixed", "--results on"), download(cluster)
    name = queue.send(keys=["k"])
    (job,) = queue.receive()
    # A status would otherwise wait for the end of the job.
    queue.report("ack", job, result="done")
    queue.send()
    handle = queue.receive()[0]["receiptHandle"]
    known = {"topic": "drawn", "group": "drawn", "id": name, "key": "k", "handle": handle}
    lines = (f'"path.{key}" = "{value}"\n' for key, value in known.items())
    settings = '[parameters]\n"header.x-mq-namespace" = ""\n' + "".join(lines)
    (folder / "schemathesis.toml").write_text(settings)
    sidecar = cluster.add_sidecar(
        grpcClientConsumerMinLongPollingTimeoutMillis=0,
        grpcClientConsumerMaxLongPollingTimeoutMillis=0,
    )
    run(
        installed("schemathesis==4.32.5") / "schemathesis", "run", "openapi.json",
        f"--url=http://{sidecar.address}", "--checks=all", f"--exclude-checks={UNCHECKED}",
        "--phases=coverage,fuzzing", f"--max-examples={EXAMPLES}", "--seed=1",
        cwd=folder, env=os.environ | {"no_proxy": "*"}, timeout=1500,
    )


def check_generated_client(cluster: Cluster) -> None:
    """A client that a generator makes from the document runs a job."""
    Queue(cluster, "generated", group="--results on")
    tools, folder = installed("openapi-python-client==0.29.1"), download(cluster)
    (folder / "config.yaml").write_text("post_hooks: []\n")
    options = ["--path=openapi.json", "--config=config.yaml", "--meta=none", "--fail-on-warning"]
    run(tools / "openapi-python-client", "generate", *options, cwd=folder)
    printed = run(tools / "python", "-c", JOB, f"http://{cluster.sidecar.address}", cwd=folder)
    assert printed == "hello world\n", printed
