"""Tests of scripts/release. They need helm, so `check` runs them."""

import gzip
import hashlib
import json
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from typing import Any

SCRIPTS = Path(__file__).resolve().parent.parent / "scripts"
sys.path.append(str(SCRIPTS))
from packing import layers  # noqa: E402


class Release(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def images(self, machine: str, tag: str = "1") -> Path:
        folder = self.folder / machine
        folder.mkdir()
        layer = layers.Layer()
        layer.text("waybill", machine)
        layers.write(folder / "waybill.tar", f"waybill:{tag}", layer, {}, machine)
        return folder

    def pack(self, name: str, *images: Path) -> str:
        """Returns the error, if any."""
        options = [f"--out={self.folder / name}", "--registry=registry.example"]
        done = subprocess.run([SCRIPTS / "release", *options, *images], capture_output=True)
        return done.stderr.decode() if done.returncode else ""

    def test_two_architectures_give_one_image_and_the_same_bytes_each_time(self) -> None:
        amd, arm = self.images("x86_64"), self.images("aarch64")
        self.assertEqual([self.pack("one", amd, arm), self.pack("two", arm, amd)], ["", ""])
        out = self.folder / "one"
        subprocess.run(["sha256sum", "--quiet", "-c", "../two/SHA256SUMS"], cwd=out, check=True)

        def blob(descriptor: Any) -> bytes:
            return Path(out, "images", "blobs", *descriptor["digest"].split(":")).read_bytes()

        [index] = json.loads((out / "images" / "index.json").read_text())["manifests"]
        images = json.loads(blob(index))["manifests"]
        self.assertEqual([one["platform"]["architecture"] for one in images], ["amd64", "arm64"])
        manifest = json.loads(blob(images[1]))
        layer = gzip.decompress(blob(manifest["layers"][0]))
        self.assertIn(b"aarch64", layer)
        self.assertIn(hashlib.sha256(layer).hexdigest().encode(), blob(manifest["config"]))
        for part in ("name: brokers.waybill.dev", "registry.example/waybill-operator:"):
            self.assertIn(part, (out / "waybill.yaml").read_text())
        bill = (out / "waybill.cdx.json").read_text()
        self.assertIn("pkg:cargo/tokio@", bill)
        self.assertNotIn("proptest", bill)

    def test_images_of_different_versions_are_rejected(self) -> None:
        error = self.pack("one", self.images("x86_64"), self.images("aarch64", tag="2"))
        self.assertIn("there is no waybill:1 for arm64", error)
        self.assertFalse((self.folder / "one").exists())
