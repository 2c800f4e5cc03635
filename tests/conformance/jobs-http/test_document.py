"""The OpenAPI document, in the hands of public tools."""

import json
import os
import sys
from pathlib import Path

import pytest
from caller import Cluster, Queue
from harness import installs
from harness.command import run

pytestmark = pytest.mark.soak

EXAMPLES = os.environ.get("WAYBILL_OPENAPI_EXAMPLES", "200")
# A schema cannot say which fields exclude each other, or what a topic's type allows.
# It has the usual form of each field, and the server takes others too, such as a number for a text.
UNCHECKED = "positive_data_acceptance,negative_data_rejection"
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


def download(cluster: Cluster) -> Path:
    """Returns a folder with the document."""
    (cluster.folder / "openapi.json").write_text(json.dumps(cluster.sidecar.call("openapi.json")))
    return cluster.folder


def test_schemathesis(cluster: Cluster) -> None:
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
    tools = installs.pip("schemathesis==4.32.5")
    run(
        sys.executable, tools / "bin/schemathesis", "run", "openapi.json",
        f"--url=http://{sidecar.address}", "--checks=all", f"--exclude-checks={UNCHECKED}",
        # A stream is answered only after its whole length.
        "--exclude-operation-id=openSession", "--exclude-operation-id=followJob",
        "--exclude-operation-id=openQueuesSession",
        "--phases=coverage,fuzzing", f"--max-examples={EXAMPLES}", "--seed=1",
        cwd=folder, env={"no_proxy": "*", "PYTHONPATH": tools}, timeout=1500,
    )


def test_generated_client(cluster: Cluster) -> None:
    """A client that a generator makes from the document runs a job."""
    Queue(cluster, "generated", group="--results on")
    tools, folder = installs.pip("openapi-python-client==0.29.1"), download(cluster)
    (folder / "config.yaml").write_text("post_hooks: []\n")
    options = ["--path=openapi.json", "--config=config.yaml", "--meta=none", "--fail-on-warning"]
    there = {"cwd": folder, "env": {"PYTHONPATH": tools}}
    run(sys.executable, "-m", "openapi_python_client", "generate", *options, **there)
    printed = run(sys.executable, "-c", JOB, f"http://{cluster.sidecar.address}", **there)
    assert printed == "hello world\n", printed
