"""A job queue's home is lost, and a peer serves its log."""

import http.client
import json
from typing import Any

from database import Site
from deployment import LIMIT_S, LOG, SMALL
from house import expect, wait_for
from steps import waybill

JOBS = "topics/q/groups/q"


def call(endpoint: str, path: str, body: dict[str, object] | None = None) -> list[Any]:
    """Returns a list with the answer, which is empty after a failure that may be repeated."""
    link = http.client.HTTPConnection(endpoint, timeout=LIMIT_S)
    try:
        text = None if body is None else json.dumps(body)
        link.request("GET" if body is None else "POST", f"/v1/{path}", text)
        answer = json.load(link.getresponse())
    finally:
        link.close()
    expect(answer.get("error", {"retryable": True})["retryable"], f"{path}: {answer}")
    return [] if "error" in answer else [answer]


def lost_home(site: Site) -> str:
    """The queue keeps its home, its ids and keys, its limit and its running job."""
    owner, peer = site.start_pair(**SMALL)
    waybill(owner.address, "queue", "create", "q", "--home", LOG, "--concurrency-limit", "1")
    endpoint = site.sidecar("sidecar").endpoint

    def insist(path: str, body: dict[str, object] | None = None) -> Any:
        return wait_for(f"{path} is answered", LIMIT_S, lambda: call(endpoint, path, body))[0]

    def send(name: str, key: str) -> Any:
        job = {"body": name, "messageId": name, "once": True, "uniqueKey": key}
        return insist("topics/q/messages", job)

    def receive(wait_ms: int) -> Any:
        return insist(f"{JOBS}/receive", {"invisibleMs": 600_000, "waitMs": wait_ms})["messages"]

    send("running", "a")
    (running,) = receive(20_000)
    send("waiting", "b")
    owner.destroy()
    expect(send("running", "c").get("repeat"), "an id was stored again")
    expect(send("other", "b")["messageId"] == "waiting", "a unique key has two jobs")
    expect(peer.hosted(), "the peer does not serve the home")
    expect(insist("queues/q")["home"] == LOG, "the queue has another home")
    expect(not receive(1000), "the running job does not count for the limit")
    insist(f"leases/{running['receiptHandle']}/ack", {"result": "done"})
    expect(insist(f"{JOBS}/jobs/running")["result"] == "done", "the result is lost")
    expect([job["messageId"] for job in receive(20_000)] == ["waiting"], "a job is lost")
    return ""
