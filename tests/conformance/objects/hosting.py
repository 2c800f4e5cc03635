"""Leases of working consumers, and `waybill standalone`."""

import json
import subprocess
import time
from typing import cast

import servers
from situations.adoption import begin_work
from deployment import LIMIT_S, SMALL, Deployment
from house import BRISK, PATIENT, Failed, House, address, configuration, expect, wait_for
from rows import ON, switch
from steps import Scene, bodies, waybill
from store_proxy import LIKE_S3, Faults

LEASE_S = 20
GRACE_S = 30


def is_writable(site: Deployment) -> bool:
    """Whether a broker serves the log, and reaches its store."""
    host = site.log_address()
    if not host:
        return False
    try:
        waybill(host, "topic", "create", f"probe-{time.monotonic_ns()}")
    except (Failed, subprocess.TimeoutExpired):
        return False
    return True


def long_work(site: Deployment, kill: bool) -> str:
    """A push consumer keeps its message through an outage that is longer than its lease."""
    owner, peer = site.start_pair(**SMALL)
    site.sidecar_settings |= switch(ON, LEASE_S) | BRISK
    # Without retries, a lease that expires leaves a dead letter.
    scene = Scene(cast(House, site), "python", retry_max_times=0)
    begin_work(scene, ["job"])
    site.inject(Faults(disconnect=True))
    if kill:
        owner.destroy()
        site.programs.remove(owner)
    time.sleep(LEASE_S + 5)
    site.inject(LIKE_S3)
    wait_for("a confirmed write", LIMIT_S, lambda: is_writable(site), every=1)
    time.sleep(GRACE_S + 5)
    expect(not kill or peer.hosted(), "the peer does not host the log")
    expect(scene.total("rocketmq_consumer_inflight_messages") == 1, "the lease has ended")
    scene.client.call("release", name="c")
    scene.wait_until_done()
    runs = bodies(scene.client.events("c"))
    expect(runs == ["job"] and not scene.dead_letters(), f"a dead letter, or the runs {runs}")
    return ""


def standalone(site: Deployment) -> str:
    """A message outlives `waybill standalone` and its directory."""
    settings = site.broker().settings
    file, program = site.folder / "standalone.yaml", str(servers.BIN / "waybill")
    objects = {key: str(value) for key, value in settings.items() if key.startswith("object")}
    file.write_text(json.dumps(objects | SMALL))
    patient = configuration(site.folder / "sidecar.yaml", PATIENT)
    for words in (["send", "--body", "kept"], ["receive", "--group", "g", "--ack"]):
        endpoint = address()
        ports = ["--listen", endpoint, "--broker-listen", address(), "--admin-listen", address()]
        files = ["--broker-config", str(file), "--data-dir", str(site.folder / words[0])]
        files += ["--sidecar-config", str(patient)]
        server = site.process([program, "standalone", "--no-console", *ports, *files])
        expect(server.stdout.readline(), "standalone did not start")
        command = [program, "message", *words, "--topic", "t", "--endpoint", endpoint]
        done = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S)
        expect(done.returncode == 0, done.stderr)
        server.terminate()
        expect(server.wait(LIMIT_S) == 0, "standalone did not stop cleanly")
    expect("kept" in done.stdout, f"the message is missing in {done.stdout!r}")
    return ""
