"""The program `waybill` as a wheel and as npm packages: the same bytes for the same program."""

import base64
import gzip
import hashlib
import json
import re
import stat
import zipfile
from pathlib import Path

from packing import layers
from stages import ROOT

NAME = "waybill-server"
SUMMARY = "The server and the command line of Waybill, a queue for long jobs"
LICENCE = "Apache-2.0"
NPM_CPUS = {"x86_64": "x64", "aarch64": "arm64"}
# Rust's oldest glibc is 2.17, and pip knows no older one on arm64.
OLDEST_GLIBC_MINOR = 17


def wheel_tag(program: Path) -> str:
    """Names the glibc that the program needs, so that pip rejects it where it cannot start."""
    minors = map(int, re.findall(rb"\0GLIBC_2\.(\d+)", program.read_bytes()))
    return f"py3-none-manylinux_2_{max([OLDEST_GLIBC_MINOR, *minors])}_{layers.machine_of(program)}"


def record(path: str, data: bytes) -> str:
    """Returns the line of a file in a wheel's RECORD."""
    digest = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=")
    return f"{path},sha256={digest.decode()},{len(data)}\n"


def write_wheel(out: Path, version: str, program: Path) -> None:
    """Writes a wheel without Python code, whose program goes into the environment's `bin`."""
    stem, tag = f"{NAME.replace('-', '_')}-{version}", wheel_tag(program)
    script, info = f"{stem}.data/scripts/waybill", f"{stem}.dist-info"
    metadata = f"Metadata-Version: 2.4\nName: {NAME}\nVersion: {version}\nSummary: {SUMMARY}\n"
    metadata += f"License-Expression: {LICENCE}\nLicense-File: LICENSE\n"
    wheel = f"Wheel-Version: 1.0\nGenerator: waybill\nRoot-Is-Purelib: false\nTag: {tag}\n"
    files = {
        script: program.read_bytes(),
        f"{info}/licenses/LICENSE": (ROOT / "LICENSE").read_bytes(),
        f"{info}/METADATA": metadata.encode(),
        f"{info}/WHEEL": wheel.encode(),
    }
    records = "".join(record(path, data) for path, data in files.items())
    files[f"{info}/RECORD"] = f"{records}{info}/RECORD,,\n".encode()
    with zipfile.ZipFile(out / f"{stem}-{tag}.whl", "w") as archive:
        for path, data in files.items():
            entry = zipfile.ZipInfo(path)
            entry.external_attr = (stat.S_IFREG | (0o755 if path == script else 0o644)) << 16
            archive.writestr(entry, data, zipfile.ZIP_DEFLATED)


def write_npm(out: Path, name: str, version: str, files: list[Path], **fields: object) -> None:
    """Writes what `npm pack` would. `fields` go into package.json."""
    manifest = {"name": name, "version": version, "description": SUMMARY, "license": LICENCE}
    archive = layers.Layer()
    archive.text("package/package.json", json.dumps(manifest | fields, indent=2) + "\n")
    for path in (ROOT / "LICENSE", *files):
        if path.name == "waybill":
            archive.file("package/waybill", path)
        else:
            archive.text(f"package/{path.name}", path.read_text())
    packed = gzip.compress(archive.finish(), compresslevel=6, mtime=0)
    (out / f"{name}-{version}.tgz").write_bytes(packed)


def write(out: Path, version: str, programs: list[Path]) -> None:
    """Writes all packages of the server. Each program is for another architecture."""
    platforms: dict[str, object] = {}
    for program in sorted(programs, key=layers.machine_of):
        cpu = NPM_CPUS[layers.machine_of(program)]
        if (name := f"{NAME}-linux-{cpu}") in platforms:
            raise ValueError(f"there are two programs for {cpu}: leave one out")
        platforms[name] = {"optional": True}
        write_wheel(out, version, program)
        write_npm(out, name, version, [program], os=["linux"], cpu=[cpu], libc=["glibc"])
    files = sorted(Path(__file__).with_name("npm").iterdir())
    # Anybody could own these names in a registry, and npm asks it even for an optional entry of
    # `peerDependencies`. This field alone makes pnpm and Yarn link the package, and npm needs none.
    write_npm(out, NAME, version, files, bin={"waybill": "waybill"}, peerDependenciesMeta=platforms)
