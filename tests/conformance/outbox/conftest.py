"""One database and one server for all checks of a process. Each check has its own queues."""

import pytest
from harness import servers
from harness.fixtures import scratch
from outbox_site import Shop, running_cluster


@pytest.fixture(scope="session")
def cluster():
    with running_cluster() as cluster:
        yield cluster


@pytest.fixture(scope="session")
def endpoint(request):
    settings = {"mappedFileSizeCommitLog": 16 << 20}
    with scratch(request) as folder, servers.standalone(folder, broker=settings) as banner:
        yield banner["endpoint"]


@pytest.fixture
def shop(stack, folder, cluster, endpoint):
    shop = Shop(stack, folder, cluster, endpoint)
    shop.sql("drop schema if exists waybill, other cascade; drop table if exists users cascade")
    shop.install()
    return shop
