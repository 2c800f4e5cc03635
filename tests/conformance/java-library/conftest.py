"""A database with an outbox, and the tools that every check needs."""

import minio
import postgres
import pytest
from harness import command, needs
from java_page import Site


@pytest.fixture(autouse=True)
def _tools():
    needs.programs(*needs.JAVA)


@pytest.fixture(scope="session")
def cluster():
    if not postgres.programs():
        pytest.skip(postgres.MISSING)
    with postgres.running(minio.memory_folder(2 * 10**9), shared_buffers="16MB") as running:
        yield running


@pytest.fixture
def site(stack, folder):
    return Site(stack, folder)


@pytest.fixture
def database(cluster, site):
    """Has the table `users` and an outbox, whose relay sends to the site."""
    role = f"set role {postgres.USER};"
    cluster.primary.sql("drop schema if exists waybill cascade; drop table if exists users")
    cluster.primary.sql(role + command.run(command.WAYBILL, "outbox", "sql"))
    cluster.primary.sql(role + "create table users (name text primary key)")
    site.start(command.WAYBILL, "outbox", "relay", WAYBILL_OUTBOX_URL=cluster.secret()["uri"])
    return cluster
