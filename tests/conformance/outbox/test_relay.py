"""The relay and the commands around it, with rows that cannot pass."""

import json
import signal
import socket

import pytest
from harness import LIMIT_S, command, servers
from harness.command import WAYBILL
from harness.waiting import until
from outbox_site import Shop
from pooler import Pooler

MANY = "select waybill.send(%s, 'f', '{}', %s) from generate_series(1, %s)"
CLAIMS = "select pid from pg_locks where locktype = 'advisory'"


def test_a_late_commit_delays_nothing_and_is_not_skipped(shop):
    shop.queue("overtaken")
    read = shop.reader("overtaken")
    slow = shop.connect()
    (late,) = slow.execute("select waybill.send('overtaken', 'f')").fetchone()
    shop.sql(MANY, "overtaken", "{}", 2_500)
    relay = shop.relay()
    shop.wait_empty()
    assert len(read()) == 2_500
    slow.commit()
    until("the late row is sent", lambda: late in {job["messageId"] for job in read()})
    until("it is counted", lambda: relay.metric('sent_rows_total{queue="overtaken"}') == 2_501)
    relay.process.terminate()
    assert relay.process.wait(LIMIT_S) == 0


@pytest.mark.parametrize("backlog", [20_000, pytest.param(1_000_000, marks=pytest.mark.soak)])
def test_bad_rows_and_blocked_queues_hold_up_no_others(shop, backlog):
    good, full, missing = (f"{name}-{backlog}" for name in ("good", "full", "missing"))
    shop.queue(good)
    shop.queue(full, max_unfinished=5)
    read = shop.reader(good)
    # The statistics say that the table is empty.
    shop.sql("alter table waybill.outbox set (autovacuum_enabled = off); analyze waybill.outbox")
    shop.sql(MANY, full, "{}", backlog)
    shop.sql(MANY, good, '{"properties": {"TAGS": "reserved"}}', 500)
    shop.sql(MANY, good, '{"messageGroup": "in a queue without order"}', 499)
    shop.send(missing)
    shop.sql("select waybill.send(%s, 'f')", good)
    shop.sql(
        """insert into waybill.outbox (queue, fields, body)
        values (%s, '{"messageId": "new", "ofALaterRelease": 1}', '{}')""",
        good,
    )
    shop.send(good)
    scans = "select seq_scan from pg_stat_user_tables where relname = 'outbox'"
    scans_before = shop.sql(scans)
    relay = shop.relay()
    until("the good rows are sent", lambda: len(read()) == 2)
    until("a full queue is logged", lambda: f'queue="{full}"' in relay.log.read_text())
    until("a missing one too", lambda: f'queue="{missing}"' in relay.log.read_text())
    until("a scrape", lambda: relay.metric(f'rejected_rows{{queue="{good}"}}') == 1_000)
    until("an age is shown", lambda: relay.metric(f'oldest_seconds{{queue="{missing}"}}'))
    command.kill(relay.process)
    backends = "select 1 from pg_stat_activity where application_name = 'waybill'"
    until("the backends report their scans", lambda: not shop.sql(backends))
    assert shop.sql(scans) == scans_before

    status = {queue.pop("queue"): queue for queue in shop.outbox("status")["queues"]}
    assert status[good] == {"waiting": 0, "oldestMs": None, "rejected": 1_000}
    assert status[full]["waiting"] >= backlog - 1_000 and status[full]["rejected"] == 0
    assert (status[missing]["waiting"], status[missing]["rejected"]) == (1, 0)
    assert servers.fetch(shop.endpoint, f"/v1/queues/{missing}")[0] == 404
    (row,) = shop.outbox("rejected", "--id=new")["rows"]
    assert "ofALaterRelease" in row["error"] and row["options"] == {"ofALaterRelease": 1}
    assert shop.outbox("drop", "--waiting", "--queue", full)["dropped"] == status[full]["waiting"]
    assert shop.outbox("drop", "--queue", good) == {"dropped": 1_000}
    shop.queue(missing)
    assert shop.flush() == 1


def test_later_rows_of_an_order_key_go_on_in_order_after_a_rejected_one(shop):
    shop.queue("keyed", ordered=True)
    read = shop.reader("keyed")
    for number in range(6):
        properties = {"TAGS": "reserved"} if number in (1, 4) else None
        shop.send("keyed", {"n": number}, messageGroup="a", properties=properties)
    assert "sent 4 rows, but a row" in shop.fails("relay", shop.url, "--until-empty")
    assert [json.loads(job["body"])["n"] for job in read()] == [0, 2, 3, 5]
    rows = shop.outbox("rejected")["rows"]
    assert [row["arguments"] for row in rows] == ['{"n": 1}', '{"n": 4}']
    assert "used by system: TAGS" in command.run(WAYBILL, "outbox", "rejected", shop.url)
    shop.sql("update waybill.outbox_rejected set fields = fields - 'properties'")
    assert shop.outbox("resend", "--id", rows[1]["id"]) == {"resent": 1}
    assert "no such row" in shop.fails("resend", shop.url, "--id", rows[1]["id"])
    assert shop.flush() == 1 and read()[-1]["messageId"] == rows[1]["id"]


def test_a_job_of_another_function_does_not_stand_in_for_a_row(shop):
    shop.queue("shared")
    for function in ("f", "f", "g"):
        shop.sql("""select waybill.send('shared', %s, '{}', '{"uniqueKey": "k"}')""", function)
    assert "of function f has this id" in shop.fails("relay", shop.url, "--until-empty")
    assert [row["function"] for row in shop.outbox("rejected")["rows"]] == ["g"]


def test_the_rows_of_misspelt_queues_are_moved_or_dropped(shop):
    shop.queue("spelt")
    read = shop.reader("spelt")
    ids = [shop.send(queue) for queue in ("splet", "slept", "splet", "retired")]
    assert "no job queue has this name" in shop.fails("relay", shop.url, "--until-empty")
    assert "--to" in shop.fails("resend", shop.url, "--waiting", "--queue=splet", code=2)
    assert "letters" in shop.fails("resend", shop.url, "--waiting", "--all", "--to=a'b", code=2)
    words = "--waiting", "--queue=splet", "--queue=slept", "--to=spelt"
    assert shop.outbox("resend", *words) == {"resent": 3}
    assert shop.outbox("drop", "--waiting", "--queue=retired") == {"dropped": 1}
    assert shop.flush() == 3 and [job["messageId"] for job in read()] == ids[:3]
    shop.send("retired")
    assert shop.outbox("drop", "--waiting", "--all") == {"dropped": 1}


def test_large_rows_pass(shop):
    shop.queue("large")
    large = "select waybill.send('large', 'f', json_build_object('a', repeat('\"', %s)))"
    for quotes in (2_097_140, 300_000, 300_000, 1):
        shop.sql(large, quotes)
    # The database compresses these options to a hundredth.
    shop.sql(MANY, "large", json.dumps({"properties": {"a": '"' * 15_000}}), 600)
    assert shop.flush() == 604
    with pytest.raises(Exception, match="options exceed 128 KiB"):
        shop.send("large", properties={"a": "x" * 200_000})


@pytest.mark.parametrize("is_pooled", [True, pytest.param(False, marks=pytest.mark.soak)])
def test_a_slow_relay_keeps_its_queue_and_a_frozen_one_loses_it(shop, stack, is_pooled):
    queue = f"frozen-{is_pooled}"
    shop.queue(queue)
    url = Pooler(shop, "transaction").url if is_pooled else shop.url
    silent = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    shop.send(queue)
    silent_endpoint = f"127.0.0.1:{silent.getsockname()[1]}"
    first = shop.relay(url, WAYBILL_ENDPOINT=silent_endpoint, PGPASSWORD=shop.cluster.password)
    beats = f"select 1 from pg_stat_activity where query = 'SELECT' and pid in ({CLAIMS})"
    until("the claim is kept alive", lambda: shop.sql(beats))
    first.process.send_signal(signal.SIGSTOP)
    shop.relay(url, PGPASSWORD=shop.cluster.password)
    shop.wait_empty()


def test_a_relay_whose_sidecar_hangs_claims_no_further_rows(shop, stack):
    shop.queue("cut-off")
    silent = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    silent.settimeout(LIMIT_S)
    shop.send("cut-off")
    shop.relay(WAYBILL_ENDPOINT=f"127.0.0.1:{silent.getsockname()[1]}")
    request = b""
    while b'"messages":[]' not in request:
        connection = stack.enter_context(silent.accept()[0])
        request = b""
        while not request.endswith(b"true}") and (part := connection.recv(65536)):
            request += part
    assert shop.sql(CLAIMS) == []
    shop.relay()
    shop.wait_empty()


def test_rows_wait_for_a_permission(shop, stack, folder):
    def write_users(*queues):
        permissions = [{"topic": queue, "actions": ["PUB"]} for queue in queues]
        users = [{"accessKey": "admin", "secretKey": "a", "superUser": True}]
        users.append({"accessKey": "relay", "secretKey": "r", "permissions": permissions})
        (folder / "users.yaml").write_text(json.dumps({"users": users}))

    write_users("open")
    settings = {"authenticationEnabled": True, "authorizationEnabled": True}
    settings["usersFilePath"] = folder / "users.yaml"
    banner = stack.enter_context(servers.standalone(folder, sidecar=settings))
    guarded = Shop(stack, folder, shop.cluster, banner["endpoint"])
    for queue in ("open", "closed"):
        keys = {"WAYBILL_ACCESS_KEY": "admin", "WAYBILL_SECRET_KEY": "a"}
        command.waybill("queue", "create", queue, "--broker", banner["broker"], env=keys)
        guarded.send(queue)
    guarded.relay(WAYBILL_ACCESS_KEY="relay", WAYBILL_SECRET_KEY="r")
    until("one is sent", lambda: shop.sql("select queue from waybill.outbox") == ["closed"])
    write_users("open", "closed")
    guarded.wait_empty()
    assert guarded.outbox("status")["queues"] == []


def test_mistakes_in_the_options_are_named(shop):
    wrong = shop.url.replace(shop.cluster.password, "wrong")
    assert "check the user, the password" in shop.fails("relay", wrong)
    assert "waybill outbox sql" in shop.fails("relay", shop.url, "--schema=absent")
    assert "WAYBILL_OUTBOX_URL" in shop.fails("status", code=2)
    assert "postgres://" in shop.fails("status", shop.url.replace("postgresql", "mysql"), code=2)
    standby = shop.url.replace(f":{shop.cluster.primary.port}", f":{shop.cluster.standby.port}")
    assert "standby" in shop.fails("status", standby, code=69)
    assert "path after" in shop.fails("status", "postgres://app@db/shop/more", code=2)
    assert "user:password@host" in shop.fails("status", "postgres://app@db/shop?pwd=x", code=2)
    assert "--all" in shop.fails("drop", shop.url, code=2)
