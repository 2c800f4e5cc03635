"""The data folders of every release open, also without their index."""

import json
import shutil

import pytest
from harness.servers import standalone
from servers import ServerError
from stored import joins
from stored.logs import CONTENTS, cases, told
from stored.server import BROKER, BROKERS, unpack, verify, waybill


def contents(sample, log):
    return CONTENTS[int(sample.removeprefix("store-"))][log]


@pytest.mark.parametrize(
    ("sample", "log"),
    cases(
        "store-1 killed stopped",
        "store-2 killed stopped",
        "store-3 killed stopped ahead",
        "store-3 repaired",
        "store-4 killed stopped ahead",
        "store-4 merged",
        "store-5 ahead killed stopped earlier",
        "store-5 merged",
        "store-5 libraries",
        "store-6 cluster killed stopped ahead",
    ),
)
def test_a_store_opens_whole(sample, log, folder):
    unpack(sample, folder)
    for broker in BROKERS if log == "cluster" else [""]:
        waybill("store", "check", folder / log / broker)
    verify(folder / log, told(folder, log), contents(sample, log))


@pytest.mark.soak
@pytest.mark.parametrize(
    ("sample", "log"),
    cases(
        "store-2 killed",
        "store-3 killed ahead repaired",
        "store-4 killed ahead",
        "store-5 ahead",
        "store-6 killed cluster",
    ),
)
def test_the_log_alone_rebuilds_the_index(sample, log, folder):
    unpack(sample, folder)
    shutil.copytree(folder / log, folder / "bare", ignore=shutil.ignore_patterns("index"))
    verify(folder / "bare", told(folder, log), contents(sample, log))


def test_a_log_without_its_last_confirmed_record_is_refused(folder):
    unpack("store-3", folder)
    shutil.copytree(folder / "killed", folder / "data", ignore=shutil.ignore_patterns("index"))
    last = max(path for path in folder.glob("data/log/*.log") if b"WBr1" in path.read_bytes())
    data = last.read_bytes()
    last.write_bytes(data[: data.rindex(b"WBr1")].ljust(len(data), b"\0"))
    with pytest.raises(ServerError, match=last.name), standalone(folder, broker=BROKER):
        pass


def test_brokers_remember_the_log_and_the_settings_of_a_peer(folder):
    unpack("store-6", folder)
    shutil.rmtree(folder / "cluster" / "broker-b")
    keys = {"refuseAfterLogLoss": "false"}
    verify(folder / "cluster", told(folder, "cluster"), [joins.check_lost_log], keys)


def test_contexts_are_read(folder):
    unpack("store-3", folder)
    listed = json.dumps(waybill("context", "list", WAYBILL_CONTEXTS_FILE=f"{folder}/contexts.yaml"))
    for word in ("production", "127.0.0.1:1", "127.0.0.1:2", "deputy", "staging", "127.0.0.1:3"):
        assert word in listed
