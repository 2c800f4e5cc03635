"""The tables of every release in PostgreSQL open for their owner, who is no superuser."""

import json

import postgres
import pytest
from harness import command
from stored.logs import CONTENTS, cases, told
from stored.queue import Queue
from stored.server import BROKERS, check_log, unpack, verify, waybill

# Where a log is, if its name is not its prefix.
PLACES = {("postgres-1", "ahead"): "", ("postgres-2", "ahead"): "?schema=Jobs"}
# A heartbeat has 88 bytes.
DELETE_LAST_RECORDS = """DELETE FROM waybill_objects WHERE name = (SELECT max(name)
    FROM waybill_objects WHERE name LIKE 'killed/%/log/%' AND length(bytes) > 88)"""


class Database:
    def __init__(self, cluster, sample, folder):
        unpack(sample, folder)
        self.cluster, self.sample = cluster, sample
        place = f"{cluster.host}:{cluster.primary.port}/{postgres.USER}"
        self.url = f"postgres://{postgres.USER}@{place}"
        self.password = folder / "password"
        self.password.write_text(cluster.password)
        self.sql((folder / "dump.sql").read_text())

    def sql(self, script):
        self.cluster.run("psql", "-Xq", "-v", "ON_ERROR_STOP=1", self.url, text=script)

    def keys(self, log):
        place = PLACES.get((self.sample, log), f"?prefix={log}")
        return {
            "objectStoreUrl": f"{self.url}{place}",
            "objectStoreCredentialsPath": self.password,
            "postgresLogsExist": "true",
        }

    def contents(self, log):
        return CONTENTS[int(self.sample.removeprefix("postgres-")) + 3][log]


@pytest.fixture
def database(sample, folder):
    if not postgres.programs():
        pytest.skip(postgres.MISSING)
    with postgres.running() as cluster:
        yield Database(cluster, sample, folder)


@pytest.mark.parametrize(
    ("sample", "log"),
    cases(
        "postgres-1 ahead killed stopped",
        "postgres-2 killed stopped ahead",
        "postgres-3 ahead killed stopped cluster",
    ),
)
def test_a_log_opens_whole(database, log, folder):
    keys = database.keys(log)
    for broker in BROKERS if log == "cluster" else BROKERS[:1]:
        check_log(folder, keys | {"brokerName": broker})
    verify(folder / "empty", told(folder, log), database.contents(log), keys)


@pytest.mark.soak
@pytest.mark.parametrize("sample", ["postgres-1", "postgres-2", "postgres-3"])
def test_the_cache_completes_a_log_that_lacks_its_last_records(database, folder):
    database.sql(DELETE_LAST_RECORDS)
    keys = database.keys("killed")
    verify(folder / "cache", told(folder, "killed"), database.contents("killed"), keys)


@pytest.mark.soak
@pytest.mark.parametrize("sample", ["postgres-1", "postgres-2"])
def test_a_backup_is_restored_to_a_volume(database, folder):
    source = f"{database.url}?prefix=backups"
    words = ["backup", "restore", "latest", "--from", source, "--store", folder / "restored"]
    waybill(*words, "--bucket-credentials", database.password)
    verify(folder / "restored", told(folder, "ahead"), database.contents("ahead"))


@pytest.mark.parametrize("sample", ["postgres-3"])
def test_the_rows_of_an_outbox_are_sent(database, folder):
    def outbox(*words):
        return waybill(
            "outbox", *words, WAYBILL_OUTBOX_URL=database.url, PGPASSWORD=database.cluster.password
        )

    def check_outbox(server, given):
        database.sql(command.run(command.WAYBILL, "outbox", "sql"))
        arguments = """'posted', 'welcome', '{"user": 4}', '{"messageId": "after-upgrade"}'"""
        database.sql(f"SELECT waybill.send({arguments})")
        assert "misordered" in json.dumps(outbox("rejected"))
        outbox("drop", "--all")
        outbox("relay", "--until-empty", "--endpoint", server.endpoint)
        posted = Queue(server, "posted")
        posted.act("run", all=True)
        assert {
            job["messageId"]: (job["tag"], job["body"], job["properties"].get("tenant"))
            for job in posted.finish_all(4)
        } == {
            "chosen": ("welcome", '{"user": "Jörg"}', "acme"),
            given["outboxId"]: ("welcome", '{"user": 2}', None),
            "delayed": ("remind", "{}", None),
            "after-upgrade": ("welcome", '{"user": 4}', None),
        }

    verify(folder / "empty", told(folder, "stopped"), [check_outbox], database.keys("stopped"))
