"""Starts MinIO, a real S3 server, with one bucket and keys of its own, and reads that bucket."""

import contextlib
import dataclasses
import hashlib
import hmac
import http.client
import json
import os
import secrets
import shutil
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from urllib.parse import quote, urlencode
from xml.etree import ElementTree

from servers import ServerError, free_ports
from stages import ROOT

MISSING = "MinIO is missing: put micromamba or minio on the PATH, then run scripts/setup"
REGION = "us-east-1"
LIMIT_S = 120
SETTINGS = {
    "MINIO_UPDATE": "off",
    "MINIO_CALLHOME_ENABLE": "off",
    "MINIO_BROWSER": "off",
    "MINIO_SCANNER_SPEED": "slowest",
    # Accepts a folder on the root disk, and reserves little memory.
    "MINIO_CI_CD": "on",
    "MINIO_API_REQUESTS_MAX": "4096",
}


def program() -> str | None:
    """Returns the path of the server, if it is installed."""
    return shutil.which(ROOT / ".cache/tools/minio/bin/minio") or shutil.which("minio")


def memory_folder(needed: int) -> str | None:
    """Returns a folder in memory with `needed` free bytes, if there is one.

    MinIO syncs several files per put, so on a busy disk a put can take seconds.
    """
    path = "/dev/shm"
    return path if os.access(path, os.W_OK) and shutil.disk_usage(path).free > needed else None


@dataclasses.dataclass(frozen=True)
class Bucket:
    """A bucket at `address` (host:port, plain HTTP), and the keys for it."""

    address: str
    access_key: str
    secret_key: str
    name: str = "waybill"

    def request(
        self, method: str, key: str = "", body: bytes = b"", query: Mapping[str, str] | None = None
    ) -> bytes:
        """Sends a signed request, and raises an OSError unless it succeeds."""
        path = quote(f"/{self.name}/{key}")
        parameters = urlencode(sorted((query or {}).items()), quote_via=quote)
        with contextlib.closing(http.client.HTTPConnection(self.address, timeout=LIMIT_S)) as link:
            link.request(method, f"{path}?{parameters}", body, self.sign(method, path, parameters))
            response = link.getresponse()
            content = response.read()
        if response.status >= 300:
            error = FileNotFoundError if response.status == 404 else OSError
            raise error(f"{method} {path}: {response.status} {content[:300]!r}")
        return content

    def sizes(self, prefix: str = "") -> dict[str, int]:
        """Returns the size of every object below `prefix`, by key."""
        found, query = {}, {"list-type": "2", "prefix": prefix}
        while True:
            page = ElementTree.fromstring(self.request("GET", query=query))
            for entry in page.iterfind("{*}Contents"):
                found[entry.findtext("{*}Key", "")] = int(entry.findtext("{*}Size", "0"))
            if not (token := page.findtext("{*}NextContinuationToken")):
                return found
            query["continuation-token"] = token

    def limited_keys(self, rights: Sequence[str]) -> dict[str, str]:
        """Returns temporary keys that have only these rights, by the names of their variables."""
        grant = {"Effect": "Allow", "Action": rights, "Resource": ["arn:aws:s3:::*"]}
        policy = json.dumps({"Version": "2012-10-17", "Statement": [grant]})
        form = urlencode({"Action": "AssumeRole", "Version": "2011-06-15", "Policy": policy})
        headers = self.sign("POST", "/", "", form.encode(), "sts")
        headers["content-type"] = "application/x-www-form-urlencoded"
        with contextlib.closing(http.client.HTTPConnection(self.address, timeout=LIMIT_S)) as link:
            link.request("POST", "/", form, headers)
            answer = ElementTree.fromstring(link.getresponse().read())
        return {
            "AWS_ACCESS_KEY_ID": answer.findtext(".//{*}AccessKeyId", ""),
            "AWS_SECRET_ACCESS_KEY": answer.findtext(".//{*}SecretAccessKey", ""),
            "AWS_SESSION_TOKEN": answer.findtext(".//{*}SessionToken", ""),
        }

    def sign(
        self, method: str, path: str, parameters: str, body: bytes = b"", service: str = "s3"
    ) -> dict[str, str]:
        """Returns the headers of Signature Version 4. They cover the body if it is given."""
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        payload = hashlib.sha256(body).hexdigest() if body else "UNSIGNED-PAYLOAD"
        headers = {"host": self.address, "x-amz-content-sha256": payload, "x-amz-date": now}
        names, scope = ";".join(headers), f"{now[:8]}/{REGION}/{service}/aws4_request"
        lines = "".join(f"{name}:{value}\n" for name, value in headers.items())
        request = "\n".join([method, path, parameters, lines, names, payload])
        text = f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(request.encode()).hexdigest()}"
        digest = f"AWS4{self.secret_key}".encode()
        for step in [*scope.split("/"), text]:
            digest = hmac.digest(digest, step.encode(), "sha256")
        proof = f"{self.access_key}/{scope},SignedHeaders={names},Signature={digest.hex()}"
        return headers | {"authorization": f"AWS4-HMAC-SHA256 Credential={proof}"}


@contextlib.contextmanager
def running(folder: Path, address: str = "", wrapper: Sequence[str] = ()) -> Iterator[Bucket]:
    """Runs the server with its data in the new `folder`, by default on a free loopback port.

    `wrapper` is a command that executes the server, such as `nsenter`.
    """
    if not (server := program()):
        raise ServerError(MISSING)
    bucket = Bucket(address or f"127.0.0.1:{free_ports(1)[0]}", "tester", secrets.token_hex(16))
    keys = {"MINIO_ROOT_USER": bucket.access_key, "MINIO_ROOT_PASSWORD": bucket.secret_key}
    (folder / "data").mkdir(parents=True)
    variables = [f"{name}={value}" for name, value in (SETTINGS | keys).items()]
    command = [*wrapper, "env", "-i", f"HOME={folder}", *variables, server, "server", "--quiet"]
    command += ["--address", bucket.address, str(folder / "data")]
    log = folder / "minio.log"
    with log.open("wb") as out:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=out)
    try:
        deadline = time.monotonic() + LIMIT_S
        while True:
            try:
                bucket.request("PUT")
                break
            except OSError as error:
                if process.poll() is not None or time.monotonic() > deadline:
                    raise ServerError(f"MinIO did not start: {error}\n{log.read_text()}") from None
                time.sleep(0.2)
        yield bucket
    finally:
        process.kill()
        process.wait()
