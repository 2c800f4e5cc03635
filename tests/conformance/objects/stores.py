"""The object stores that checks run against. Each starts on loopback, with keys of its own."""

import base64
import contextlib
import dataclasses
import email.utils
import hmac
import http.client
import json
import secrets
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode
from xml.etree import ElementTree

import minio
import models
from house import address
from servers import ServerError
from stages import ROOT

WEED = ROOT / ".cache/tools/seaweedfs/bin/weed"
AZURITE = ROOT / ".cache/tools/azurite/node_modules/azurite/dist/src/blob/main.js"
# Azurite 3.37 ignores its --blobKeepAliveTimeout, and closes an idle connection after 5 s. A broker
# keeps one for 15 s, and one that was frozen meanwhile would send its next put into a closed one.
KEEP_ALIVE = (
    "--import=data:text/javascript,import {subscribe} from 'node:diagnostics_channel';"
    "subscribe('http.server.request.start', ({server}) => server.keepAliveTimeout = 60000)"
)
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


@dataclasses.dataclass(frozen=True)
class Store:
    """A running store, and what a broker must be told about it."""

    # Has `address`, `name`, `secret_key`, `request` and `sizes`, like `minio.Bucket`.
    bucket: Any
    url: str
    # The files of its Secret.
    keys: dict[str, str]
    condition: tuple[str, str] = ("if-none-match", "*")
    host: str = "127.0.0.1"

    def endpoint(self, at: str) -> str:
        return f"http://{self.host}:{at.rpartition(':')[2]}"


def s3(bucket: Any) -> Store:
    keys = {"AWS_ACCESS_KEY_ID": bucket.access_key, "AWS_SECRET_ACCESS_KEY": bucket.secret_key}
    return Store(bucket, f"s3://{bucket.name}", keys)


@dataclasses.dataclass(frozen=True)
class Container:
    """A container of Azure's emulator, with the methods of `minio.Bucket`."""

    address: str
    secret_key: str
    account: str = "tester"
    name: str = "waybill"

    def request(self, method: str, key: str = "", body: bytes = b"", **query: str) -> bytes:
        path = quote(f"/{self.account}/{self.name}/{key}".rstrip("/"))
        query |= {} if key else {"restype": "container"}
        headers = {"x-ms-blob-type": "BlockBlob"} if key and method == "PUT" else {}
        headers |= {"x-ms-date": email.utils.formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
        lines = [method, "", "", str(len(body) or ""), *[""] * 8]
        lines += [*map(":".join, headers.items()), f"/{self.account}{path}"]
        text = "\n".join([*lines, *map(":".join, sorted(query.items()))])
        digest = hmac.digest(base64.b64decode(self.secret_key), text.encode(), "sha256")
        headers["authorization"] = f"SharedKey {self.account}:{base64.b64encode(digest).decode()}"
        link = http.client.HTTPConnection(self.address, timeout=minio.LIMIT_S)
        with contextlib.closing(link):
            link.request(method, f"{path}?{urlencode(query)}", body, headers)
            response = link.getresponse()
            content = response.read()
        if response.status >= 300:
            raise OSError(f"{method} {path}: {response.status} {content[:300]!r}")
        return content

    def sizes(self, prefix: str = "") -> dict[str, int]:
        found, query = {}, {"comp": "list", "prefix": prefix}
        while True:
            page = ElementTree.fromstring(self.request("GET", **query))
            for blob in page.iterfind("Blobs/Blob"):
                found[blob.findtext("Name", "")] = int(blob.findtext("*/Content-Length", "0"))
            if not (marker := page.findtext("NextMarker")):
                return found
            query["marker"] = marker


@contextlib.contextmanager
def serving(folder: Path, command: list[object], bucket: Any) -> Iterator[None]:
    """Runs a server with an empty environment, and creates the bucket as soon as that works."""
    log, words = folder / "server.log", ["env", "-i", f"HOME={folder}", *map(str, command)]
    with log.open("wb") as out:
        server = subprocess.Popen(
            words, stdin=subprocess.DEVNULL, stdout=out, stderr=out, cwd=folder
        )
    try:
        deadline = time.monotonic() + minio.LIMIT_S
        while True:
            try:
                bucket.request("PUT")
                break
            except OSError as error:
                if server.poll() is not None or time.monotonic() > deadline:
                    raise ServerError(f"no start: {error}\n{log.read_text()[-2000:]}") from None
                time.sleep(0.2)
        yield
    finally:
        server.kill()
        server.wait()


@contextlib.contextmanager
def plain_minio(folder: Path) -> Iterator[Store]:
    with minio.running(folder, address()) as bucket:
        yield s3(bucket)


@contextlib.contextmanager
def versioned_minio(folder: Path) -> Iterator[Store]:
    with plain_minio(folder) as store:
        store.bucket.request("PUT", body=VERSIONING, query={"versioning": ""})
        yield store


@contextlib.contextmanager
def seaweedfs(folder: Path) -> Iterator[Store]:
    bucket = minio.Bucket(address(), "tester", secrets.token_hex(16))
    keys = [{"accessKey": bucket.access_key, "secretKey": bucket.secret_key}]
    identity = {"name": "tester", "credentials": keys, "actions": ["Admin"]}
    folder.mkdir()
    (folder / "s3.json").write_text(json.dumps({"identities": [identity]}))
    ports = {f"{part}.port": address() for part in ("master", "volume", "filer")}
    ports |= {"s3.port": bucket.address}
    ports |= {f"{name}.grpc": address() for name in ports}
    command = [WEED, "server", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"]
    command += [f"-dir={folder}", "-master.volumeSizeLimitMB=256", "-volume.max=32", "-s3"]
    command += ["-s3.config=s3.json", "-s3.port.iceberg=0"]
    command += ["-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"]
    command += [f"-{name}={at.rpartition(':')[2]}" for name, at in ports.items()]
    with serving(folder, command, bucket):
        yield s3(bucket)


@contextlib.contextmanager
def azurite(folder: Path) -> Iterator[Store]:
    container = Container(address(), base64.b64encode(secrets.token_bytes(32)).decode())
    folder.mkdir()
    command = [f"AZURITE_ACCOUNTS={container.account}:{container.secret_key}"]
    command += [shutil.which("node"), KEEP_ALIVE, AZURITE, "--disableTelemetry"]
    command += ["--inMemoryPersistence", "--silent", "--blobHost", "127.0.0.1"]
    command += ["--blobPort", container.address.rpartition(":")[2]]
    with serving(folder, command, container):
        url = f"az://{container.account}/{container.name}"
        yield Store(container, url, {"AZURE_STORAGE_KEY": container.secret_key})


@contextlib.contextmanager
def locked_amazon(_: Path) -> Iterator[Store]:
    with models.LockedAmazon() as model:
        yield s3(model)


@contextlib.contextmanager
def google(_: Path) -> Iterator[Store]:
    with models.Google() as model:
        yield Store(model, f"gs://{model.name}", {"key.json": model.key_file()}, model.condition)


@contextlib.contextmanager
def alibaba(_: Path) -> Iterator[Store]:
    with models.Alibaba() as model:
        keys = {"ALIBABA_CLOUD_ACCESS_KEY_ID": model.access_key}
        keys["ALIBABA_CLOUD_ACCESS_KEY_SECRET"] = model.secret_key
        yield Store(model, f"oss://{model.name}", keys, model.condition, "localhost")


@contextlib.contextmanager
def tencent(_: Path) -> Iterator[Store]:
    with models.Tencent() as model:
        keys = {"TENCENTCLOUD_SECRET_ID": model.access_key}
        keys["TENCENTCLOUD_SECRET_KEY"] = model.secret_key
        yield Store(model, f"cos://{model.name}", keys, model.condition, "localhost")


# By name: how to start a store in a new folder, and whether this machine has what it needs.
STORES: dict[str, tuple[Callable[[Path], contextlib.AbstractContextManager[Store]], object]] = {
    "minio": (plain_minio, minio.program()),
    "versioned": (versioned_minio, minio.program()),
    "seaweedfs": (seaweedfs, WEED.exists()),
    "azure": (azurite, AZURITE.exists() and shutil.which("node")),
    "locked": (locked_amazon, True),
    "google": (google, shutil.which("openssl")),
    "oss": (alibaba, True),
    "cos": (tencent, True),
}
