"""Spring Boot applications with the starter, made of the beans on its page."""

import json
import re
import time
import zipfile
from pathlib import Path

import java_build
import pytest
from harness import command
from java_page import FILES, write

HERE = Path(__file__).parent
IMPORTS = """package shop;
import dev.waybill.*;
import dev.waybill.spring.*;
import java.nio.charset.StandardCharsets;
import org.springframework.stereotype.Service;
"""
JDBC_IMPORTS = """
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.annotation.Transactional;
"""
ROCKETMQ_IMPORTS = """
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
"""


@pytest.mark.xdist_group("java-database")
@pytest.mark.parametrize("version", java_build.BOOT_VERSIONS)
def test_an_application(folder, site, database, version):
    jars = java_build.shop_jars(version)
    beans = [
        write(folder, name, IMPORTS + JDBC_IMPORTS + FILES[name])
        for name in ("Mails.java", "Signups.java")
    ]
    words = java_build.compile_into(folder / "classes", jars, HERE / "Shop.java", *beans)
    write(folder, "application.yaml", FILES["application.yaml"])
    words += ["shop.Shop", f"--spring.datasource.url={database.secret()['jdbc-uri']}"]
    words += ["--spring.lifecycle.timeout-per-shutdown-phase=10ms"]
    # A pod has variables with the starter's prefix that are none of its settings.
    shop = site.start(*words, WAYBILL_QUEUE="mails", WAYBILL_SERVICE_PORT="8081")

    def users():
        return database.primary.sql("select name from users order by name").split()

    # A send joins its transaction. The second one is rolled back with a duplicate user.
    welcome = site.reaches("mails", shop.ask("sign-up ada"), "succeeded")
    assert welcome["result"] == '"Welcome, ada"'
    assert shop.ask("sign-up ada") == "DuplicateKeyException"
    assert shop.ask("outside") == "IllegalTransactionStateException"
    site.reaches("mails", shop.ask("sign-up bob"), "succeeded")
    assert shop.ask("count mails welcome succeeded") == "2"

    settings = site.call("queues/mails")["settings"]
    assert (settings["retries"], settings["jobTimeoutMs"]) == (3, 600_000)
    assert site.read("queues/mails/schedules/digest")["timezone"] == "Europe/Berlin"
    digest = site.call("queues/mails/schedules/digest/run", {})["messageId"]
    site.reaches("mails", digest, "succeeded")
    shop.until("it is healthy", lambda: shop.ask("health") == "UP")

    # A job's own transaction is rolled back when it fails.
    rejected = site.reaches("imports", site.send("imports", "reject", name="eve"), "failed")
    assert (rejected["error"], rejected["attempts"], users()) == ("rejected", 1, ["ada", "bob"])
    assert shop.ask("count imports reject failed") == "1"

    # An inherited method has the types of its bean, and the cron expression "-" is none.
    first = site.send("imports", "first", items=[{"name": "ida"}])
    assert site.reaches("imports", first, "succeeded")["result"] == '"ida"'
    assert site.call("queues/imports/schedules")["schedules"] == []

    # A misspelt setting ends the start. A right one also applies to the application's own client.
    for key in ("waybill.concurency", "waybill.queues.own.retrys"):
        assert shop.ask(f"own-client {key} 2") == "UnsatisfiedDependencyException"
    assert shop.ask("own-client waybill.queues.own.retries 2") == "started"
    assert site.read("queues/own")["settings"]["retries"] == 2

    # A method that cannot be a job ends the start, and a refused worker asks for a restart.
    assert shop.ask("plain-argument") == shop.ask("early-return") == "IllegalStateException"
    assert shop.ask("cron-with-seconds") == "started"
    shop.until("it is broken", lambda: shop.ask("liveness") == "BROKEN")

    # The data source outlasts a job that outlasts Spring's patience.
    slow = site.send("imports", "slow", name="zoe")
    shop.until("the job begins", lambda: shop.lines("importing "))
    shop.process.terminate()
    shop.until("it drains", lambda: "finishes its running jobs" in shop.log.read_text())
    time.sleep(1)
    (folder / "open").touch()
    shop.wait()
    assert site.reaches("imports", slow, "succeeded")["attempts"] == 1
    assert users() == ["ada", "bob", "zoe"]


@pytest.mark.xdist_group("java-database")
@pytest.mark.parametrize("version", java_build.BOOT_VERSIONS)
def test_proxies_and_transactions(folder, site, database, version):
    sources = (HERE / "Beans.java", HERE / "Pools.java")
    words = java_build.compile_into(folder / "classes", java_build.shop_jars(version), *sources)
    program = site.start(*words, "beans.Beans", database.secret()["jdbc-uri"])
    assert program.wait() == 0, program.log.read_text()
    assert program.lines("= ") == [
        "final method: IllegalStateException",
        "scoped interface: found",
        "rows after a stop: 0",
        "rows after a stop, scoped: 0",
        "rows after a stop, interface: 0",
        "rows after a stop, self-injected: 0",
        "save: failed with rows: 0",
        "gather: failed with rows: 0",
        "caught: succeeded with rows: 0",
        "delegated: succeeded with rows: 0",
        "step: succeeded with rows: 1",
        "opaque: failed with rows: 0",
        "huge: failed with rows: 0",
        "log contexts of other jobs: 0",
        "rows after inner listeners: 0",
    ]

    # Nobody would commit a send in the transaction of another data source.
    assert program.lines("refused ") == ["other", "other-after-a-query"]
    sent = [job for job in program.lines("sent ") if not job.startswith("inner-")]
    of_jpa = ["jpa", "jpa-listener-false", "jpa-listener-true"]
    assert sent == ["own", "proxy", "after-commit", "listener", "outer", *of_jpa, "jta"]
    for job in sent:
        site.reaches("pools", job, "waiting")


def test_an_application_that_ends_with_its_refused_worker_reports_a_failure(folder, site):
    jars = java_build.starter_jars()
    bean = write(folder, "Mails.java", IMPORTS + FILES["Mails.java"])
    words = java_build.compile_into(folder / "classes", jars, HERE / "Application.java", bean)
    refused = site.start(*words, "shop.Application", "--waybill.queues.mails.job-timeout=1ms")
    assert refused.wait() == 1 and "jobTimeoutMs is invalid" in refused.log.read_text()


def test_the_jar_describes_its_settings_for_ides():
    [jar] = [path for path in java_build.starter_jars() if path.name.startswith("waybill-spring")]
    with zipfile.ZipFile(jar) as archive:
        metadata = json.loads(archive.read("META-INF/spring-configuration-metadata.json"))
    assert "waybill.concurrency" in [setting["name"] for setting in metadata["properties"]]


def test_a_listener_moves_to_the_starter_and_loses_no_message(folder, site):
    # Without an address, RocketMQ's client would look for its name server on the internet.
    address = site.banner["broker"]
    site.variables |= {"NAMESRV_ADDR": address, "WAYBILL_CLUSTER": address}
    jars = java_build.rocketmq_jars()
    orders = []

    def start(name, source, class_path):
        words = java_build.compile_into(
            folder / name, class_path, HERE / "Application.java", source
        )
        words += [f"-Duser.home={folder}", "shop.Application", f"--rocketmq.name-server={address}"]
        return site.start(*words)

    def order(*numbers):
        orders.extend(numbers)
        for number in numbers:
            site.call("topics/orders/messages", {"body": number})

    for line in ("topic create orders", "group create billing"):
        command.run(command.WAYBILL, *line.split(), env=site.variables)
    order("first")
    before = start("before", HERE / "Listener.java", [j for j in jars if "waybill" not in j.name])
    before.until("the listener works", lambda: before.lines("billed "))
    order("slow-1", "slow-2")
    before.until("both its threads are busy", lambda: len(before.lines("began ")) == 2)
    order(*(f"waiting-{number}" for number in range(20)))
    before.process.terminate()
    before.wait()
    order(*(f"between-{number}" for number in range(20)))

    source = write(folder, "Billing.java", IMPORTS + ROCKETMQ_IMPORTS + FILES["Billing.java"])
    moved = start("moved", source, jars)
    order("later")

    def missing():
        return set(orders) - {*before.lines("billed "), *moved.lines("billed ")}

    moved.until("every order is billed", lambda: not missing())
    assert len(moved.lines("billed ")) == len(set(moved.lines("billed ")))
    moved.process.terminate()
    moved.wait()

    # The last step leaves the job's method, and the jobs that were sent meanwhile.
    job = site.send("bills", "bill", number="direct")
    code = FILES["Billing.java"].replace(" implements RocketMQListener<MessageExt>", "")
    code = re.sub(r"(?s)@RocketMQMessageListener\(.*?\)|@Override.*?\n  }\n", "", code)
    source = write(folder, "Billing.java", IMPORTS + code)
    after = start("after", source, [jar for jar in jars if "rocketmq" not in jar.name])
    site.reaches("bills", job, "succeeded")
    assert "direct" in after.lines("billed ")
