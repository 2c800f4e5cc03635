"""Checks brokers with their log in PostgreSQL. See README.md."""

import shutil
from collections.abc import Callable
from functools import partial

import failovers
import minio
import postgres
import pytest
import setups
import takeovers
import volumes
import waits
from database import Site

Check = Callable[[Site], str]
QUICK: dict[str, Check] = {
    "contract": partial(setups.rust, target="broker", pattern="a_database_keeps_the_contract"),
    "wait-cancelled": partial(waits.broken_wait, disturb=waits.cancel),
    "wait-terminated": partial(waits.broken_wait, disturb=waits.terminate),
    "wait-restarted": partial(waits.broken_wait, disturb=waits.restart),
}
# The longest come first.
SOAK: dict[str, Check] = {
    "long-outage": failovers.long_outage,
    "history": failovers.history,
    "store-suite": partial(setups.rust, target="store_suite", pattern="second_run"),
    "unsafe": setups.unsafe,
    "logins": setups.logins,
    "deposed": failovers.deposed,
    "fast-owner": failovers.fast_owner,
    "standby-given-up": partial(waits.broken_wait, disturb=waits.give_up_standby),
    "lost-zone": takeovers.lost_zone,
    "moving": volumes.moving,
    "from-bucket": setups.from_bucket,
    "repair": volumes.repair,
    "backup": setups.backup,
    "like-cloudnative-pg": setups.like_cloudnative_pg,
}
CHECKS = QUICK | SOAK


@pytest.fixture
def site(folder):
    """A primary and its standby, for one check."""
    if not postgres.programs():
        pytest.skip(postgres.MISSING)
    with (
        postgres.running(minio.memory_folder(2 * 10**9), shared_buffers="16MB") as cluster,
        Site(folder / "site", cluster) as site,
    ):
        for server in (cluster.primary, cluster.standby):
            site.stack.callback(shutil.copy, server.log, folder)
        yield site


@pytest.mark.parametrize(
    "name", [*QUICK, *(pytest.param(name, marks=pytest.mark.soak) for name in SOAK)]
)
def test_database(site, name):
    print(CHECKS[name](site), end="")
