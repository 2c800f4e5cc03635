"""Installs what `make release` packed on a new cluster, and follows the quickstart. Needs root.

It does so twice: with the packed chart, and with waybill.yaml in place of helm. WAYBILL_DIST has
the packages (target/dist).
"""

import json
import os
import re
import subprocess
import tarfile
from pathlib import Path

import pytest
from harness import ROOT
from kubernetes import possible

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1500)]

DIST = Path(os.environ.get("WAYBILL_DIST", ROOT / "target" / "dist")).resolve()
CLUSTER = ROOT / "tests" / "kubernetes" / "cluster"
QUICKSTART = re.compile(r"e2e:quickstart begin -->(.*)<!-- e2e:quickstart end", re.DOTALL)
BLOCK = re.compile(r"^```sh\n(.*?)^```", re.MULTILINE | re.DOTALL)
INSTALL = re.compile(r"^helm install .*$", re.MULTILINE)
LIMIT_S = 300


def quickstart() -> str:
    """Returns the commands of the README."""
    [part] = QUICKSTART.findall((ROOT / "README.md").read_text())
    return "".join(BLOCK.findall(part))


def ways(dist: Path) -> dict[str, str]:
    """Returns the quickstart for each way to install a release."""
    [chart] = dist.glob("waybill-*.tgz")
    [helm] = INSTALL.findall(commands := quickstart())
    plain = (
        f"kubectl apply --server-side -f '{dist}/waybill.yaml'\n"
        "kubectl wait -n waybill --for=condition=Available --timeout=2m deployment --all"
    )
    return {
        "chart": commands.replace(helm, helm.replace("charts/waybill", f"'{chart}'")),
        "manifest": commands.replace(helm, plain),
    }


def follow(commands: str, images: Path, names: list[str]) -> bool:
    """Runs the commands on a new cluster. Returns whether the message arrived."""
    subprocess.run([CLUSTER / "down"], check=True)
    try:
        subprocess.run([CLUSTER / "up", images], check=True)
        for name in names:
            # As a pull would name it.
            tag = ["ctr", "-n", "k8s.io", "images", "tag", name, f"docker.io/library/{name}"]
            subprocess.run([CLUSTER / "inside", "--all", *tag], check=True)
        done = subprocess.run(
            [CLUSTER / "inside", "bash", "-euo", "pipefail", "-c", commands],
            cwd=ROOT,
            stdout=subprocess.PIPE,
            text=True,
            timeout=LIMIT_S,
        )
    finally:
        subprocess.run([CLUSTER / "down"], check=True)
    print(done.stdout, end="")
    return done.returncode == 0 and "hello, world" in done.stdout


@pytest.mark.parametrize("way", ["chart", "manifest"])
def test_quickstart(way, folder):
    assert (DIST / "SHA256SUMS").exists(), f"{DIST} is empty: run `make release` without a REGISTRY"
    if reasons := possible.obstacles():
        pytest.skip(reasons[0])
    subprocess.run(["sha256sum", "--quiet", "-c", "SHA256SUMS"], cwd=DIST, check=True)
    index = json.loads((DIST / "images" / "index.json").read_text())
    names = [one["annotations"]["org.opencontainers.image.ref.name"] for one in index["manifests"]]
    with tarfile.open(folder / "images.tar", "w") as tar:
        tar.add(DIST / "images", arcname=".")
    assert follow(ways(DIST)[way], folder / "images.tar", names)
