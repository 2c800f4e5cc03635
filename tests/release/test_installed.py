"""Runs a first job outside the checkout, from what `make release` packed and from `cargo install`.

WAYBILL_DIST has the packages (target/dist). `cargo install` takes the last commit, and the further
options in WAYBILL_INSTALL_OPTIONS.
"""

import json
import os
import platform
import shlex
import subprocess
import tarfile
from pathlib import Path
from typing import Any

import pytest
from harness import ROOT, ports
from harness.servers import fetch
from harness.waiting import until
from packing.layers import ARCHITECTURES
from rig import Site

pytestmark = pytest.mark.soak

DIST = Path(os.environ.get("WAYBILL_DIST", ROOT / "target" / "dist"))


def first_job(site: Site, programs: Path) -> None:
    """Sends a job to a worker, and waits for its result."""
    site.ok(programs, "topic create words")
    site.ok(programs, "group create shouters --results on")
    site.spawn(programs, "work --topic words --group shouters --result -- tr a-z A-Z")
    result = site.ok(programs, "message send --topic words --body hello --group shouters --wait")
    assert "HELLO" in result, result


def standalone(site: Site, programs: Path) -> None:
    """The one program is server, worker and console."""
    console = ports.address()
    options = f"--listen {site.endpoint} --broker-listen {site.broker}"
    options += f" --admin-listen 127.0.0.1:0 --console-listen {console}"
    site.spawn(programs, f"standalone --output json {options}")
    until("the server is ready", lambda: '"pid"' in site.read("commands.log"))
    first_job(site, programs)
    assert b"words" in fetch(console, "/topics")[1]


def unpack(site: Site) -> Path:
    """Takes this machine's programs from the images, as `COPY --from` does."""

    def blob(descriptor: dict[str, Any]) -> Path:
        return DIST / "images" / "blobs" / descriptor["digest"].replace(":", "/")

    if not (DIST / "SHA256SUMS").exists():
        pytest.skip(f"{DIST} has no release: run `make release`")
    subprocess.run(["sha256sum", "--quiet", "-c", "SHA256SUMS"], cwd=DIST, check=True)
    architecture = ARCHITECTURES[platform.machine()]
    for image in json.loads((DIST / "images" / "index.json").read_text())["manifests"]:
        manifests = json.loads(blob(image).read_text())["manifests"]
        [own] = [it for it in manifests if it["platform"]["architecture"] == architecture]
        for layer in json.loads(blob(own).read_text())["layers"]:
            with tarfile.open(blob(layer)) as tar:
                for entry in tar:
                    if entry.name.startswith("waybill"):
                        tar.extract(entry, site.folder / "bin")
    return site.folder / "bin"


def test_packed_command(site: Site) -> None:
    """Uses only the image of the command."""
    standalone(site, unpack(site))


def test_packed_servers(site: Site) -> None:
    """Uses the images of broker and sidecar too."""
    programs = unpack(site)
    site.start_broker(programs)
    site.start_sidecar(programs)
    first_job(site, programs)


@pytest.mark.timeout(5000)
def test_cargo_install(site: Site) -> None:
    """Builds from Git, so without untracked files and the checkout's configuration of Cargo."""
    command = ["cargo", "install", "--locked", "--git", ROOT.as_uri(), "--root", ".", "waybill"]
    command += shlex.split(os.environ.get("WAYBILL_INSTALL_OPTIONS", ""))
    subprocess.run(command, cwd=site.folder, check=True)
    standalone(site, site.folder / "bin")
