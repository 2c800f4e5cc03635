"""A real Prometheus watches healthy and broken Waybills. Each must raise exactly its alerts.

The rules run 30 times as fast. Every query of the dashboard for jobs must have data at the end.
"""

import contextlib
import json
import re
import time
from collections import defaultdict

import pytest
from harness.fixtures import scratch
from harness.waiting import until
from monitoring import FILES, MINUTE_S, PROMETHEUS, Prometheus, Waybill

pytestmark = [pytest.mark.soak, pytest.mark.xdist_group("alerts")]

WATCHED_MINUTES = 35
# A job that ends only with its worker.
ENDLESS = "while kill -0 $PPID; do sleep 3; done"
DIE = "sleep 0.5; kill -9 $PPID"
SMALL_LOG = {"mappedFileSizeCommitLog": 1 << 20, "logBytesMax": 8 << 20, "maxMessageSize": 100_000}

# By group or topic. An alert that names neither counts for its Waybill.
EXPECTED: dict[str, set[str]] = {
    "busy": set(),
    "at-limit": set(),
    "at-rate": set(),
    "one-long-job": set(),
    "cancelled": set(),
    "scaled-to-zero": set(),
    "some-fail": set(),
    "one-death": set(),
    "on-time": set(),
    "late": {"WaybillJobsLate"},
    "one-function": {"WaybillFunctionFails"},
    "paused": {"WaybillNobodyConsumes"},
    "no-worker": {"WaybillNobodyConsumes"},
    "dead-letter": {"WaybillDeadLetters"},
    "all-fail": {"WaybillJobsFail"},
    "all-die": {"WaybillWorkersDie"},
    "refusing": {"WaybillSendsRefused"},
    "dropping": {"WaybillUnreadMessagesDropped"},
    "full": {"WaybillCallsFail"},
    "down": {"WaybillBrokerDown"},
}


def create(waybill: Waybill, name: str, jobs: int, options: str = "", topic: str = "") -> None:
    waybill.run(f"topic create {name} {topic}")
    waybill.run(f"group create {name} --topics {name} {options}")
    if jobs:
        waybill.send(name, jobs)


def arrange_groups(waybill: Waybill) -> None:
    every_fourth_fails = "echo >> tries; [ $(($(wc -l < tries) % 4)) != 0 ]"
    for name, jobs, options, script in [
        ("busy", 10, "", ENDLESS),
        ("at-limit", 10, "--max-leases 1", ENDLESS),
        ("at-rate", 200, "--max-rate 1", "true"),
        ("one-long-job", 1, "", ENDLESS),
        ("scaled-to-zero", 0, "", ""),
        ("some-fail", 200, "--max-rate 1 --retry-delays 2s", every_fourth_fails),
        ("paused", 10, "--paused", "true"),
        ("no-worker", 10, "", ""),
        ("dead-letter", 1, "--retry-max-times 0", "false"),
        ("all-fail", 10, "--retry-delays 1s,2s,4s,8s,16s,20s", "false"),
    ]:
        create(waybill, name, jobs, options)
        if script:
            waybill.work(name, script, 2)
    # These jobs would raise an alert if they waited while the other groups are made.
    create(waybill, "cancelled", 1)
    waybill.run("message cancel --topic cancelled --group cancelled --key job")
    create(waybill, "one-death", 4)
    waybill.work("one-death", DIE, 4).wait(60)
    waybill.work("one-death", "true")
    create(waybill, "all-die", 10, "--retry-max-times 100")
    # Kubernetes restarts a crashing container every five minutes.
    waybill.repeat(5, lambda: waybill.work("all-die", DIE))


def arrange_queues(waybill: Waybill) -> None:
    for name, late_after in [("on-time", "1h"), ("late", "5s")]:
        waybill.run(f"queue create {name} --late-after {late_after}")
        waybill.send(name, 3)
        waybill.work(name, ENDLESS)
    retries = "--retries 100 --retry-delay 2s --max-retry-delay 2s"
    waybill.run(f"queue create one-function {retries}")
    waybill.work("one-function", '[ "$WAYBILL_TAG" != broken ]')
    waybill.run("job send --queue one-function --tag broken --body x")
    waybill.repeat(0.5, lambda: waybill.run("job send --queue one-function --tag sound --body x"))


def arrange_refusals(waybill: Waybill) -> None:
    create(waybill, "refusing", 1)
    waybill.work("refusing", ENDLESS)
    until("the log is full", lambda: not waybill.send("refusing", 40, 90_000, may_fail=True))
    waybill.repeat(1, lambda: waybill.send("refusing", 1, 90_000, may_fail=True))


def arrange_drops(waybill: Waybill, prometheus: Prometheus) -> None:
    create(waybill, "dropping", 1, topic="--unfinished drop")
    waybill.work("dropping", "while [ ! -e go ] && kill -0 $PPID; do sleep 1; done")
    waybill.send("dropping", 150, 90_000)
    until("jobs are dropped", lambda: prometheus.query("waybill_retention_unread_dropped_total"))
    (waybill.folder / "go").touch()


@pytest.fixture(scope="module")
def prometheus(request):
    if not PROMETHEUS:
        pytest.skip("Prometheus is missing: run make setup")
    with scratch(request) as folder, contextlib.ExitStack() as stack:
        shop, down = (Waybill(stack, folder, name) for name in ("shop", "down"))
        full, small = (Waybill(stack, folder, name, **SMALL_LOG) for name in ("full", "small"))
        prometheus = Prometheus(stack, folder, [shop, down, full, small])
        down.broker.kill()
        arrange_drops(small, prometheus)
        arrange_refusals(full)
        arrange_groups(shop)
        arrange_queues(shop)
        time.sleep(WATCHED_MINUTES * MINUTE_S)
        yield prometheus


@pytest.fixture(scope="module")
def fired(prometheus):
    fired: dict[str, set[str]] = defaultdict(set)
    # No operator runs.
    firing = 'ALERTS{alertstate="firing",alertname!="WaybillOperatorDown"}'
    for labels in prometheus.query(f"max_over_time({firing}[1h])"):
        name = labels.get("consumer_group") or labels.get("topic") or labels["namespace"]
        fired[name].add(labels["alertname"])
    assert fired.keys() <= EXPECTED.keys()
    return fired


@pytest.mark.parametrize("name", EXPECTED)
def test_alerts(fired, name):
    assert fired[name] == EXPECTED[name]


def queries():
    for panel in json.loads((FILES / "dashboards/jobs.json").read_text())["panels"]:
        for target in panel.get("targets", []):
            yield pytest.param(target["expr"], id=re.sub(r"\W+", "-", panel["title"]))


@pytest.mark.parametrize("query", list(queries()))
def test_dashboard(prometheus, query):
    query = query.replace("$__rate_interval", "1m")
    assert prometheus.query(re.sub(r"\$(namespace|pod|group)", ".*", query))
