"""Has a sidecar release a worker's leases singly and in a batch, and measures the broker's work."""

import json
import sys
import time
import urllib.request
from dataclasses import dataclass
from typing import Any

from cluster import Program, new_cluster
from programs import LIMIT_S, wait_until, waybill

LEASES = 1_000
SWITCH = "enableBatchChangeInvisibleTime"
SESSION = "demo@1"
# The remoting requests that change one lease, and many.
CHANGE_CODES = (200053, 200153)


@dataclass(frozen=True)
class Cost:
    """What the broker has done to release the leases, and how long that took."""

    requests: int
    syncs: int
    seconds: float


def call(sidecar: Program, method: str, path: str, body: dict[str, Any]) -> Any:
    """Makes an HTTP call. The response is open, and not yet read."""
    url = f"http://{sidecar.address}/v1{path}"
    request = urllib.request.Request(url, json.dumps(body).encode(), method=method)
    return urllib.request.urlopen(request, timeout=LIMIT_S)


def lease_messages(sidecar: Program) -> None:
    """Sends the messages, and receives them in the worker's session."""
    messages = [{"body": "job"}] * LEASES
    call(sidecar, "POST", "/topics/orders/messages/batch", {"messages": messages}).close()
    receive = {"session": SESSION, "batchSize": 256}
    leased = 0
    while leased < LEASES:
        with call(sidecar, "POST", "/topics/orders/groups/billing/receive", receive) as response:
            received = len(json.load(response)["messages"])
        if not received:
            sys.exit(f"only {leased} of {LEASES} messages have arrived")
        leased += received


def count_changes(broker: Program) -> int:
    """Returns the number of requests that have changed leases."""
    labels = [f'request_code="{code}"' for code in CHANGE_CODES]
    return sum(broker.count("waybill_broker_requests_total", label) for label in labels)


def measure(settings: dict[str, int]) -> Cost:
    """Lets a worker leave with its leases, at a new sidecar with these settings."""
    with new_cluster() as cluster:
        broker = cluster.broker
        waybill("group create billing", broker.address)
        sidecar = cluster.start_sidecar(settings)
        session = {"session": SESSION, "forMs": LIMIT_S * 1000}
        with call(sidecar, "POST", "/groups/billing/sessions", session):
            lease_messages(sidecar)
            requests_before = count_changes(broker)
            syncs_before = broker.count("waybill_store_syncs_total")
            began = time.monotonic()
            call(sidecar, "DELETE", f"/groups/billing/sessions/{SESSION}", {}).close()
            # The sidecar tracks a receipt handle until the broker has confirmed its release.
            wait_until(
                "the leases are released",
                lambda: not sidecar.count("waybill_sidecar_receipts_held"),
                pause_s=0.005,
            )
            seconds = time.monotonic() - began
        requests = count_changes(broker) - requests_before
        syncs = broker.count("waybill_store_syncs_total") - syncs_before
    return Cost(requests, syncs, seconds)


def show() -> None:
    """Prints the cost of each way. Exits unless batching has saved nearly all requests."""
    print(f"\n1. A worker leaves with {LEASES:,} leases, and its sidecar releases them.")
    print(f"   The switch for batches is {SWITCH}.")
    serial = measure({SWITCH: False, "backendFallbackConcurrency": 1})
    concurrent = measure({SWITCH: False})
    batched = measure({SWITCH: True})
    print(f"\n   {'':30}{'requests':>10}{'disk syncs':>12}{'time':>11}")
    for way, cost in (
        ("singly, one after the other", serial),
        ("singly, side by side", concurrent),
        ("in batches", batched),
    ):
        print(f"   {way:30}{cost.requests:10,}{cost.syncs:12,}{cost.seconds * 1000:8,.0f} ms")
    if not 1 <= batched.requests <= LEASES // 100 or concurrent.requests < LEASES:
        sys.exit(f"expected a few requests with batches, and {LEASES:,} without")
