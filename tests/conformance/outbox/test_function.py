"""The SQL function, and the script that installs it."""

import json
import re
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest
import sqlalchemy
from harness import ROOT, command
from harness.command import WAYBILL
from harness.waiting import until

import waybill

NOW_MS = int(time.time() * 1000)
# A valid value for each field of a send over HTTP.
OPTIONS = {
    "keys": ["a", "b"],
    "properties": {"colour": "red"},
    "messageGroup": "account-1",
    "priority": 7,
    "delayMs": 60_000,
    "deliverAt": NOW_MS + 3_600_000,
    "expireAfterMs": 60_000,
    "expireAt": NOW_MS + 3_600_000,
    "messageId": "own",
    "once": True,
    "tenant": "acme",
    "uniqueKey": "index",
    "uniqueUntil": "started",
    "retries": 2,
    "retryDelayMs": 1_000,
    "maxRetryDelayMs": 60_000,
    "retryJitterPercent": 20,
    "jobTimeoutMs": 60_000,
}
NO_OPTIONS = {"body", "bodyBase64", "tag", "liteTopic"}
INVALID = [
    ("'a b', 'f'", "the name of a queue"),
    ("null, 'f'", "the name of a queue"),
    ("repeat('q', 120), 'f'", "the name of a queue"),
    ("'q', 'a|b'", "the name of a function"),
    ("'q', 'waybill.tick'", "the name of a function"),
    ("'q', 'f', '[1]'", "arguments must be a JSON object"),
    ("'q', 'f', null", "arguments must be a JSON object"),
    ("'q', 'f', json_build_object('a', repeat('x', 4194304))", "4 MiB"),
    ("'q', 'f', '{}', '[]'", "options must be a JSON object"),
]
INVALID_OPTIONS = [
    ({"delay": 5}, '"delay" is unknown'),
    ({"priority": 10}, "from 0 to 9"),
    ({"priority": "1"}, "from 0 to 9"),
    ({"delayMs": 1.5}, "whole number"),
    ({"delayMs": -1}, "whole number"),
    ({"deliverAt": NOW_MS // 1000}, "milliseconds since 1970"),
    ({"deliverAt": 2 * NOW_MS}, "over a year away"),
    ({"tenant": ""}, "must be a text"),
    ({"tenant": 17}, "must be a text"),
    ({"messageId": "a\nb"}, "control characters"),
    ({"once": False}, "can only be true"),
    ({"uniqueUntil": "started"}, "needs a uniqueKey"),
    ({"uniqueUntil": "soon", "uniqueKey": "a"}, "started or ended"),
    ({"retryDelayMs": 2, "maxRetryDelayMs": 1}, "exceeds maxRetryDelayMs"),
    ({"keys": ["a b"]}, "without spaces"),
    ({"properties": {"a": 1}}, 'unlike "a"'),
    ({"delayMs": 1, "deliverAt": NOW_MS}, "exclude each other"),
    ({"expireAfterMs": 1, "expireAt": NOW_MS}, "exclude each other"),
    ({"priority": 1, "messageGroup": "a"}, "exclude each other"),
]


def test_the_function_knows_every_field_of_a_send(shop):
    """A new field of a send needs a line in `outbox_problem`, one above, and one in the manual."""
    fields = shop.get("/v1/openapi.json")["components"]["schemas"]["Message"]["properties"]
    assert set(fields) == OPTIONS.keys() | NO_OPTIONS
    page = (ROOT / "docs/outbox.md").read_text()
    assert not [name for name in OPTIONS if f"`{name}`" not in page]
    for name in NO_OPTIONS:
        with pytest.raises(psycopg.errors.InvalidParameterValue, match="parameter|not apply"):
            shop.send("fields", **{name: "a"})
    shop.queue("fields")
    shop.queue("fields-ordered", ordered=True)
    for name, value in OPTIONS.items():
        options = {name: value} | ({"uniqueKey": "other"} if name == "uniqueUntil" else {})
        shop.send("fields-ordered" if name == "messageGroup" else "fields", **options)
    assert shop.flush() == len(OPTIONS)


def test_a_job_arrives_as_it_was_written(shop):
    shop.queue("written")
    read = shop.reader("written")
    body = '{"z": "\\u0000 \\"é\\"",  "a": 1.10}'
    options = '{"tenant": "acme", "priority": 7.000, "uniqueKey": null}'
    (id,) = shop.sql("select waybill.send('written', 'f', %s, %s)", body, options)
    (bare,) = shop.sql("select waybill.send('written', null, '[1]')")
    assert shop.send("written", uniqueKey="index") is None
    shop.flush()
    jobs = {job["messageId"]: job for job in read()}
    assert (jobs[id]["body"], jobs[id]["tag"], jobs[id]["priority"]) == (body, "f", 7)
    assert jobs[id]["properties"]["tenant"] == "acme"
    assert (jobs[bare]["body"], jobs[bare].get("tag"), len(jobs)) == ("[1]", None, 3)


def test_durations_count_from_the_call(shop):
    before = time.time() * 1000
    shop.send("late", delayMs=60_000, expireAfterMs=5_000)
    (fields,) = shop.sql("select fields from waybill.outbox")
    assert before - 1 <= fields["deliverAt"] - 60_000 <= time.time() * 1000 + 1
    assert fields.keys() == {"tag", "messageId", "deliverAt", "expireAt"}
    assert fields["expireAt"] == fields["deliverAt"] + 5_000


def test_a_bad_call_fails_in_its_transaction(shop):
    connection = shop.connect(autocommit=True)
    calls = [(f"'q', 'f', '{{}}', '{json.dumps(given)}'", why) for given, why in INVALID_OPTIONS]
    for arguments, reason in INVALID + calls:
        with pytest.raises(psycopg.errors.InvalidParameterValue, match=reason):
            connection.execute(f"select waybill.send({arguments})")
    assert shop.outbox("status") == {"version": 1, "queues": []}


def test_the_trigger_and_the_grants_of_the_manual(shop):
    shop.queue("mails")
    read = shop.reader("mails")
    page = (ROOT / "docs/outbox.md").read_text()
    blocks = dict(re.findall(r"```sql\n-- (\w+)[^\n]*\n(.*?)```", page, re.DOTALL))
    admin = shop.cluster.primary.sql
    shop.sql("create table users (id int)")
    admin("create role shop; create role relay login")
    admin("grant usage on schema waybill to shop")
    send = "set role shop; select waybill.send('mails', 'welcome')"
    with pytest.raises(Exception, match="permission denied for function send"):
        admin(send)
    shop.sql(blocks["Trigger"] + blocks["Permissions"])
    shop.install()
    admin(send)
    admin("create role clerk; grant insert on users to clerk")
    admin("set role clerk; insert into users values (17)")
    with pytest.raises(Exception, match="permission denied for table outbox"):
        admin("set role shop; select from waybill.outbox")
    shop.send("mails", messageGroup="unordered")
    url = f"postgres://relay@/app?host={shop.cluster.folder}&port={shop.cluster.primary.port}"
    assert "sent 2 rows, but a row of mails" in shop.fails("relay", url, "--until-empty")
    for words in (["status"], ["rejected"], ["resend", "--all"], ["drop", "--all"]):
        command.run(WAYBILL, "outbox", *words, url)
    assert sorted(job["body"] for job in read()) == ['{"user" : 17}', "{}"]


def test_an_upgrade_keeps_the_rows_and_a_later_version_stays(shop):
    shop.queue("upgraded")
    read = shop.reader("upgraded")
    shop.sql("drop schema waybill cascade")
    shop.sql(Path(__file__).with_name("version-1.sql").read_text())
    # As a migration of Alembic runs it, which takes `:name` and `%` for parameters.
    engine = sqlalchemy.create_engine(shop.url.replace("postgresql:", "postgresql+psycopg:"))
    shop.stack.callback(engine.dispose)
    with engine.begin() as connection:
        connection.execute(sqlalchemy.text(command.run(WAYBILL, "outbox", "sql")))
    new = shop.send("upgraded")
    assert shop.outbox("resend", "--all") == {"resent": 1}
    shop.flush()
    assert {job["messageId"] for job in read()} == {"waiting", "rejected", new}

    shop.sql("create or replace view waybill.outbox_version as select 1000 as version")
    shop.sql("drop function waybill.send")
    shop.install()
    assert shop.sql("select to_regproc('waybill.send')") == [None]


def test_the_statement_repairs_a_bare_dump_and_a_dropped_table(shop):
    shop.queue("restored")
    bare = "--schema=waybill", "--schema-only", "--no-privileges", "--no-owner"
    dump = shop.cluster.run("pg_dump", *bare, shop.url)
    shop.sql("drop schema waybill cascade")
    shop.cluster.run("psql", "-Xq", "-v", "ON_ERROR_STOP=1", shop.url, text=dump)
    assert shop.outbox("status") == {"version": 1, "queues": []}
    shop.sql("drop table waybill.outbox")
    shop.install()
    is_open = "select has_function_privilege('public', 'waybill.send'::regproc, 'execute')"
    assert shop.sql(is_open) == [False]
    shop.send("restored")
    assert shop.flush() == 1


def test_two_first_installs_at_once_under_serializable(shop):
    shop.sql("drop schema waybill cascade")
    script = command.run(WAYBILL, "outbox", "sql")
    first, second = shop.connect(), shop.connect()
    second.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
    first.execute(script)
    with ThreadPoolExecutor() as pool:
        install = pool.submit(second.execute, script)
        until("the second waits", lambda: shop.sql("select 1 from pg_locks where not granted"))
        first.commit()
        install.result()
    second.commit()
    assert shop.send("twice")


def test_a_database_without_an_encoding_takes_only_text(shop):
    admin = shop.cluster.primary.sql
    admin("create database bytes owner app encoding 'SQL_ASCII' locale 'C' template template0")
    connection = shop.connect(dbname="bytes", autocommit=True)
    connection.execute(command.run(WAYBILL, "outbox", "sql").encode())
    with pytest.raises(psycopg.errors.CharacterNotInRepertoire):
        connection.execute(r"select waybill.send('q', 'f', json_build_object('a', E'caf\xe9'))")
    function = waybill.Queue("q", client=shop.client).job(name="f")(lambda job: None)
    run = function.options(transaction=connection, id="own", metadata={"land": "日本"}).send()
    assert run.id == "own"


def test_ids_do_not_repeat_when_numbers_do(shop):
    shop.queue("renumbered")
    read = shop.reader("renumbered")
    shop.install("--schema=other")
    for schema in ("waybill", "other", "waybill"):
        shop.sql(f"truncate {schema}.outbox restart identity")
        shop.sql(f"select {schema}.send('renumbered', 'f') from generate_series(1, 50)")
        assert shop.flush(f"--schema={schema}") == 50
    assert len(read()) == 150
