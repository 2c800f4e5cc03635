"""The logs that every release has put into a bucket open, with and without their cache."""

import minio
import pytest
from stored.logs import CONTENTS, cases, told
from stored.server import BROKERS, check_log, unpack, verify

HEARTBEAT_BYTES = 88


@pytest.fixture
def bucket(folder):
    if not minio.program():
        pytest.skip(minio.MISSING)
    with minio.running(folder / "minio") as running:
        yield running


def upload(bucket, folder, log):
    """Returns the broker's keys for the log."""
    for file in (path for path in (folder / log).rglob("*") if path.is_file()):
        bucket.request("PUT", str(file.relative_to(folder)), file.read_bytes())
    credentials = folder / "keys"
    credentials.write_text(
        f"aws_access_key_id = {bucket.access_key}\naws_secret_access_key = {bucket.secret_key}\n"
    )
    return {
        "objectStoreUrl": f"s3://{bucket.name}/{log}",
        "objectStoreEndpoint": f"http://{bucket.address}",
        "objectStoreCredentialsPath": credentials,
        "objectPutInterval": 0,
    }


def contents(sample, log):
    return CONTENTS[int(sample.removeprefix("objects-")) + 1][log]


@pytest.mark.parametrize(
    ("sample", "log"),
    cases(
        "objects-1 killed stopped",
        "objects-2 killed stopped repaired",
        "objects-3 ahead killed stopped",
        "objects-4 killed stopped ahead",
        "objects-5 killed stopped ahead cluster",
    ),
)
def test_a_log_opens_whole(sample, log, bucket, folder):
    unpack(sample, folder)
    keys = upload(bucket, folder, log)
    for broker in BROKERS if log == "cluster" else BROKERS[:1]:
        check_log(folder, keys | {"brokerName": broker})
    verify(folder / "empty", told(folder, log), contents(sample, log), keys)


@pytest.mark.soak
@pytest.mark.parametrize("sample", ["objects-2", "objects-3", "objects-4", "objects-5"])
def test_the_cache_completes_a_log_that_lacks_its_last_records(sample, bucket, folder):
    unpack(sample, folder)
    chunks = folder.glob("killed/*/log/*/*")
    max(path for path in chunks if path.stat().st_size > HEARTBEAT_BYTES).unlink()
    keys = upload(bucket, folder, "killed")
    verify(folder / "cache", told(folder, "killed"), contents(sample, "killed"), keys)
