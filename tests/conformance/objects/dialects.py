"""Every kind of object store holds a backup and a log, and its mistakes are named."""

import dataclasses
import json
import subprocess
from typing import Any

import backups
import stores
from confirmed import Confirmed
from deployment import LIMIT_S, LOG, PEER, SMALL, Deployment
from house import expect, wait_for
from servers import BIN
from settings import BAD_CONFIGURATION

PROBE_LIMIT_S = 60


def probe(site: Deployment, code: int, *arguments: str, url: str = "") -> Any:
    """Runs `waybill store probe`, which must end with the exit code. Returns its report."""
    command = [BIN / "waybill", "store", "probe", url or f"{site.store.url}/{site.folder.name}"]
    command += ["--bucket-endpoint", site.store.endpoint(site.bucket.address), *arguments]
    command += ["--bucket-credentials", site.secret, "--output", "json"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PROBE_LIMIT_S)
    output = done.stdout + done.stderr
    expect(done.returncode == code, f"expected exit code {code}, got {done.returncode}: {output}")
    expect(site.bucket.secret_key not in output, "the probe shows the secret key")
    return json.loads(done.stdout) | (json.loads(done.stderr) if code else {})


def expect_problems(report: Any, **expected: str) -> None:
    """Exactly these checks have failed, each with its text."""
    found = {it["name"]: it["problem"] for it in report["checks"] if it["problem"]}
    is_named = all(text in found.get(name, "") for name, text in expected.items())
    expect(is_named and len(found) == len(expected), f"expected {expected}, found {found}")


def round_trip(site: Deployment) -> str:
    """A volume is backed up, lost, restored and moved into the bucket. A peer then takes over."""
    report = probe(site, 0)
    expect(report["log"] and report["backups"] and report["putMs"] > 0, str(report))
    expect(not site.bucket.sizes(f"{site.folder.name}/"), "the probe left objects behind")
    owner, peer = (site.broker(name, **SMALL, takeoverAfter=3000) for name in (LOG, PEER))
    owner.start_on_volume()
    endpoint = site.sidecar("sidecar").endpoint
    restored = Confirmed(site, endpoint, backlog=12)
    backups.succeed(site, "create", "--broker", owner.address, folder="backups")
    owner.destroy()
    backups.succeed(site, "restore", "latest", "--store", owner.volume, folder="backups")
    for broker in (owner, peer):
        broker.settings["takeoverPeers"] = f"{LOG}={owner.address};{PEER}={peer.address}"
        broker.start()
    recent = Confirmed(site, endpoint)
    owner.destroy()
    hosted = peer.wait_until_host()
    for confirmed in (restored, recent):
        confirmed.verify(hosted["address"])
    return f"a put takes {report['putMs']} ms"


def rights(site: Deployment) -> str:
    """One probe names exactly the rights that keys lack, and blames no bucket for a wrong name."""
    error = probe(site, 1, url="s3://misspelt")["error"]
    is_clear = "could not be tested" in error["message"] and "create the bucket" in error["hint"]
    expect(is_clear, str(error))
    needs = {"write": "PutObject", "read": "GetObject", "list": "ListBucket"}
    needs["remove"] = "DeleteObject"
    for lacking in (["write", "list", "remove"], ["read"], ["remove"]):
        keys = site.bucket.limited_keys([f"s3:{needs[it]}" for it in needs if it not in lacking])
        site.use(dataclasses.replace(site.store, keys=keys))
        report = probe(site, 1)
        expect_problems(report, **{it: f"s3:{needs[it]} on the bucket" for it in lacking})
        expect(needs[lacking[0]] in report["error"]["hint"], str(report["error"]))
    (left,) = site.bucket.sizes(f"{site.folder.name}/")
    expect(left.split("/")[1] in " ".join(report["remarks"]), f"no remark names {left}")
    return ""


def with_own_model(site: Deployment, name: str) -> Any:
    """Replaces the shared store with one whose settings this check may change."""
    site.use(site.stack.enter_context(stores.STORES[name][0](site.folder / name)))
    return site.bucket


def versioning(site: Deployment, name: str) -> str:
    """Versioning ends the fence of OSS and COS. A log is refused, and a backup still works."""
    for state in ("Suspended", "Enabled"):
        model = with_own_model(site, name)
        model.versioning, site.brokers = state, []
        broker = site.broker(**SMALL)
        expect_problems(probe(site, 1), fence="never had versioning")
        expect(not model.sizes(), f"the probe left {model.sizes()}")
        broker.expect_rejection(BAD_CONFIGURATION, "never had versioning")
        expect(not site.objects("epoch/"), "the broker claimed a log that it cannot fence")
    expect(probe(site, 0, "--for", "backups")["backups"], "backups need no fence")
    broker.start_on_volume()
    backups.succeed(site, "create", "--broker", broker.address)
    backups.succeed(site, "verify", "latest")
    return ""


def late_versioning(site: Deployment) -> str:
    """Versioning begins under a running broker, which stops. A copy of the log continues."""
    model = with_own_model(site, "oss")
    broker = site.broker(**SMALL)
    broker.start()
    confirmed = Confirmed(site, site.sidecar("sidecar").endpoint)
    model.versioning = "Enabled"
    wait_for("the reason is logged", LIMIT_S, lambda: broker.has_logged("never had versioning"))
    wait_for("the log stalls", LIMIT_S, lambda: not broker.hosted())
    broker.destroy()
    copy = with_own_model(site, "oss")
    copy.objects = dict(model.objects)
    broker.settings["objectStoreEndpoint"] = site.store.endpoint(copy.address)
    broker.start()
    confirmed.verify(broker.address)
    return ""


def mistakes(site: Deployment) -> str:
    """The probe names every missing right and wrong setting, in the words of the cloud."""
    model = with_own_model(site, "oss")
    expect_problems(probe(site, 1, url="oss://misspelt"), write="create the bucket")
    model.denied = {"LIST", "DELETE"}
    expect_problems(probe(site, 1), list="oss:ListObjects", remove="oss:DeleteObject")
    model.denied, model.body_bytes_max = set(), 1 << 20
    expect_problems(probe(site, 1, "--for", "backups"), size="too large")
    model.body_bytes_max = 5 << 20
    expect(not probe(site, 0, "--for", "backups")["log"], "a log needs larger puts than a backup")
    model.secret_key = "changed"
    expect_problems(probe(site, 1), write="AccessKey pair into --bucket-credentials")
    site.use(stores.s3(model))
    expect_problems(probe(site, 1), write="use oss://")

    model = with_own_model(site, "google")
    model.denied = {"GET"}
    expect_problems(probe(site, 1), read="storage.objects.get")
    model.modulus += 2
    expect_problems(probe(site, 1), write="key of a service account")

    with_own_model(site, "locked")
    remarks = " ".join(probe(site, 0)["remarks"])
    expect("Object Lock" in remarks and "versions" in remarks, remarks)
    return ""
