"""Combines the archives of scripts/images into an OCI image layout."""

import gzip
import hashlib
import json
import tarfile
from pathlib import Path
from typing import Any

MEDIA = "application/vnd.oci.image"
Descriptor = dict[str, Any]


def write_blob(layout: Path, kind: str, data: bytes) -> Descriptor:
    """Stores the data under its digest."""
    digest = hashlib.sha256(data).hexdigest()
    (layout / "blobs" / "sha256" / digest).write_bytes(data)
    return {"mediaType": f"{MEDIA}.{kind}", "digest": f"sha256:{digest}", "size": len(data)}


def document(kind: str, **fields: object) -> bytes:
    """Returns a manifest or an index."""
    return json.dumps({"schemaVersion": 2, "mediaType": f"{MEDIA}.{kind}", **fields}).encode()


def write_image(layout: Path, archive: Path) -> tuple[str, Descriptor]:
    """Stores the image of one architecture. Returns its name with tag, and its manifest."""
    with tarfile.open(archive) as tar:
        files = {entry.name: file.read() for entry in tar if (file := tar.extractfile(entry))}
    [image] = json.loads(files["manifest.json"])
    config = files[image["Config"]]
    layers = [gzip.compress(files[name], compresslevel=6, mtime=0) for name in image["Layers"]]
    manifest = document(
        "manifest.v1+json",
        config=write_blob(layout, "config.v1+json", config),
        layers=[write_blob(layout, "layer.v1.tar+gzip", layer) for layer in layers],
    )
    descriptor = write_blob(layout, "manifest.v1+json", manifest)
    descriptor["platform"] = {key: json.loads(config)[key] for key in ("architecture", "os")}
    return image["RepoTags"][0], descriptor


def write_layout(layout: Path, archives: list[Path]) -> list[str]:
    """Writes one index per image. Returns the architectures, which all images must share."""
    (layout / "blobs" / "sha256").mkdir(parents=True)
    images: dict[str, dict[str, Descriptor]] = {}
    for archive in archives:
        name, manifest = write_image(layout, archive)
        architecture = manifest["platform"]["architecture"]
        if images.setdefault(name, {}).setdefault(architecture, manifest) != manifest:
            raise ValueError(f"{archive} is a second {name} for {architecture}: leave one out")
    architectures = sorted({one for manifests in images.values() for one in manifests})
    indexes = []
    for name, manifests in sorted(images.items()):
        if missing := [one for one in architectures if one not in manifests]:
            raise ValueError(f"there is no {name} for {missing[0]}: build the same version there")
        index = document("index.v1+json", manifests=[manifests[one] for one in architectures])
        annotations = {"org.opencontainers.image.ref.name": name}
        indexes.append(write_blob(layout, "index.v1+json", index) | {"annotations": annotations})
    (layout / "index.json").write_bytes(document("index.v1+json", manifests=indexes))
    (layout / "oci-layout").write_text('{"imageLayoutVersion": "1.0.0"}')
    return architectures
