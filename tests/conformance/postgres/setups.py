"""Unsafe servers, logins, TLS, metrics, backups, and the Rust tests that need a database."""

import json
import os
import re
import subprocess
import time
import urllib.request

import postgres
import stores
from confirmed import Confirmed
from database import BACKENDS, Site
from deployment import LIMIT_S, SMALL, Broker
from house import expect, wait_for
from servers import BIN
from stages import ROOT

BUILD_LIMIT_S = 3000


def rust(site: Site, target: str, pattern: str) -> str:
    """Runs the tests of a target whose names contain the pattern."""
    command = ["cargo", "test", "--locked", "--workspace", "--test", target]
    command += ["--", "--include-ignored", pattern]
    variables = os.environ | {
        "WAYBILL_TEST_POSTGRES": f"{site.cluster.url}?target_session_attrs=read-write",
        "WAYBILL_TEST_POSTGRES_PASSWORD_FILE": str(site.secret / "password"),
    }
    done = subprocess.run(
        command, cwd=ROOT, env=variables, capture_output=True, text=True, timeout=BUILD_LIMIT_S
    )
    expect(done.returncode == 0, done.stdout[-6000:] + done.stderr[-2000:])
    expect(site.bucket.sizes(""), "no test has used the database")
    return f"tests: {re.findall('([0-9]+) passed', done.stdout)[-1]}"


def unsafe(site: Site) -> str:
    """Each set-up that would lose messages is refused by name, and the probe says what holds."""
    broker, primary = site.broker(**SMALL), site.cluster.primary
    probe = ("store", "probe", site.store.url)
    site.command(1, "no finished backup", "store", "version", site.store.url)
    tables = site.sql("SELECT tablename FROM pg_tables")
    expect("waybill_objects" not in tables, "a command that only reads has created the table")
    site.command(0, "Each commit waits for a synchronous standby", *probe)
    expect(not site.bucket.sizes(""), "the probe has left objects")
    site.sql("ALTER TABLE waybill_objects SET UNLOGGED")
    broker.expect_rejection(64, "unlogged")
    site.sql('ALTER TABLE waybill_objects SET LOGGED, ALTER name TYPE text COLLATE "default"')
    broker.expect_rejection(64, "sort names by bytes")
    site.sql("CREATE SCHEMA aside; ALTER TABLE waybill_objects SET SCHEMA aside")
    broker.expect_rejection(64, "aside.waybill_objects exists")
    site.sql("DROP TABLE aside.waybill_objects")
    primary.set("fsync", "off")
    broker.expect_rejection(64, "fsync is off", objectStoreReplication="none")
    primary.set("fsync", "on")
    site.cluster.standby.crash()
    site.command(69, "none is connected", *probe)
    primary.set("synchronous_standby_names", "")
    broker.expect_rejection(64, "no synchronous standby")
    site.command(1, "--bucket-replication", *probe)
    site.command(0, "nor a failover", *probe, "--bucket-replication", "none")
    broker.settings["objectStoreReplication"] = "storage"
    broker.start()
    with urllib.request.urlopen(f"http://{broker.admin}/config", timeout=LIMIT_S) as page:
        shown = json.dumps(json.load(page))
    for entry in ('"objectStoreReplication": "storage"', '"objectPutInterval": 0'):
        expect(entry in shown, f"/config lacks {entry}: {shown}")
    live, table = "waybill_objects_live_bytes", "waybill_objects_table_bytes"
    wait_for("the table is measured", LIMIT_S, lambda: live in broker.metrics(), every=1)
    expect(0 < broker.metrics()[live] < broker.metrics()[table], "the sizes are implausible")
    return ""


def homemade_certificates(site: Site) -> None:
    """A certificate that calls itself an authority counts if it is listed and has not expired."""
    cluster = site.cluster
    (cluster.folder / "marks").write_text("basicConstraints=critical,CA:TRUE\n")
    for days, code, words in ((2, 0, "can hold a log"), (-1, 1, "xpired")):
        own = cluster.folder / f"homemade{days}.crt"
        command = f"openssl x509 -new -key server.key -subj /CN=db -extfile marks -days {days}"
        cluster.run(*command.split(), "-out", own)
        cluster.primary.set("ssl_cert_file", str(own))
        url = f"{site.store.url}&sslmode=verify-ca&sslrootcert="
        site.command(code, words, "store", "probe", f"{url}{own}")
        site.command(1, "invalid peer certificate", "store", "probe", f"{url}{cluster.certificate}")
    cluster.primary.set("ssl_cert_file", str(cluster.certificate))


def like_cloudnative_pg(site: Site) -> str:
    """TLS 1.3 only, with P-384 keys and a CA that signs a Service's short name."""
    cluster = site.cluster
    new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-384 -sha384 -nodes -days 2"
    authority = "-subj /OU=apps/CN=log -keyout ca.key -out ca.crt -addext keyUsage=keyCertSign"
    server = """-subj /CN=localhost -keyout rw.key -out rw.crt -CA ca.crt -CAkey ca.key
        -addext basicConstraints=critical,CA:FALSE -addext subjectAltName=DNS:localhost
        -addext keyUsage=critical,digitalSignature,keyAgreement,keyEncipherment
        -addext extendedKeyUsage=serverAuth"""
    for options in (authority, server):
        cluster.run(*new.split(), *options.split())
    cluster.primary.set("ssl_cert_file", str(cluster.folder / "rw.crt"))
    cluster.primary.set("ssl_key_file", str(cluster.folder / "rw.key"))
    cluster.primary.set("ssl_min_protocol_version", "TLSv1.3")
    cluster.primary.set("ssl", "on")
    url = f"postgres://localhost:{cluster.primary.port}/app?sslmode=verify-full"
    broker = site.broker(**SMALL, objectStoreUrl=url, objectStoreCaPath=cluster.folder / "ca.crt")
    broker.expect_rejection(64, "certificate", objectStoreCaPath=cluster.make_certificate("other"))
    broker.start()
    site.admin.create_topic("stored")
    return ""


def logins(site: Site) -> str:
    """Certificates count as `sslmode` says, the least rights suffice, and a password may change."""
    broker, cluster, url = site.broker(**SMALL), site.cluster, site.store.url
    with_password = url.replace("@", f":{cluster.password}@")
    broker.expect_rejection(64, "has a password", objectStoreUrl=with_password)
    began = time.monotonic()
    broker.expect_rejection(64, "password missing", objectStoreCredentialsPath="")
    expect(time.monotonic() - began < 15, "a rejected start waits out the pauses between logins")
    broker.expect_rejection(64, "create the database", objectStoreUrl=f"{url}&dbname=absent")
    broker.expect_rejection(64, "turn on ssl", objectStoreUrl=f"{url}&sslmode=require")
    cluster.enable_tls()
    broker.expect_rejection(64, "certificate", objectStoreCaPath=cluster.make_certificate("other"))
    misnamed = f"{url.replace(cluster.host, 'localhost')}&sslrootcert={cluster.certificate}"
    broker.expect_rejection(64, "not valid for", objectStoreUrl=f"{misnamed}&sslmode=verify-full")
    for accepted in (f"{misnamed}&sslmode=verify-ca", f"{url}&sslmode=require"):
        site.command(0, "can hold a log", "store", "probe", accepted)
    homemade_certificates(site)
    site.sql(f"""ALTER DATABASE {postgres.USER} OWNER TO {postgres.ADMIN};
        ALTER TABLE waybill_objects OWNER TO {postgres.ADMIN}""")
    broker.expect_rejection(64, "SELECT, INSERT and DELETE")
    site.sql(f"GRANT SELECT, INSERT, DELETE ON waybill_objects TO {postgres.USER}")

    # The Secret names user and database.
    strict = f"postgresql://{cluster.hosts}?sslmode=verify-full&channel_binding=require"
    broker.settings |= {"objectStoreUrl": strict, "objectStoreCaPath": cluster.certificate}
    broker.start()
    site.sql(f"ALTER ROLE {postgres.USER} PASSWORD ' a new:one@'")

    def is_rejected() -> bool:
        # A login that began before the change can outlive the first termination.
        site.sql(f"SELECT pg_terminate_backend(pid) {BACKENDS}")
        return broker.has_logged("28P01")

    wait_for("the reason is logged", LIMIT_S, is_rejected, every=0.5)
    (site.secret / "password").write_text(" a new:one@\n")
    site.admin.create_topic("resumed")
    expect(not broker.has_logged(cluster.password), "the log shows the password")
    return ""


def backup(site: Site) -> str:
    """A log in the database is backed up to the database, and restored as a volume."""
    broker, repository = site.broker(**SMALL), f"{site.cluster.url}?prefix=backups"
    broker.start()
    confirmed = Confirmed(site, site.sidecar("sidecar").endpoint)
    site.command(0, "", "backup", "create", "--broker", broker.address, "--to", repository)
    broker.destroy()
    site.command(
        0, "", "backup", "restore", "latest", "--from", repository, "--store", broker.volume
    )
    broker.start_on_volume()
    confirmed.verify(broker.address)
    return ""


def move(broker: Broker, destination: dict[str, object]) -> None:
    """Moves a log by way of its volume, which is then lost."""
    broker.stop()
    command = [BIN / "waybill", "broker", "move-out", "--config", broker.file]
    subprocess.run(command, check=True, capture_output=True, timeout=LIMIT_S)
    broker.settings = destination
    broker.start()
    broker.destroy()
    broker.start()


def from_bucket(site: Site) -> str:
    """A log moves from a bucket into the database, and back."""
    store = site.stack.enter_context(stores.STORES["locked"][0](site.folder / "bucket"))
    for name, text in store.keys.items():
        (site.secret / name).write_text(text)
    broker = site.broker(**SMALL)
    in_database, endpoint = broker.settings, store.endpoint(store.bucket.address)
    in_bucket = in_database | {"objectStoreUrl": store.url, "objectStoreEndpoint": endpoint}
    broker.settings = in_bucket
    broker.start()
    sidecar = site.sidecar("sidecar").endpoint
    for destination in (in_database, in_bucket):
        confirmed = Confirmed(site, sidecar)
        move(broker, destination)
        confirmed.verify(broker.address)
    return ""
