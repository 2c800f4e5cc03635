"""Checks brokers with their log in PostgreSQL. See README.md."""

import dataclasses
import shutil
from collections.abc import Callable
from functools import partial

import failovers
import homes
import hosted
import minio
import postgres
import pytest
import scarcity
import setups
import takeovers
import volumes
import waits
from database import Site
from pooler import Pooler

Check = Callable[[Site], str]
QUICK: dict[str, Check] = {
    "contract": partial(setups.rust, target="broker", pattern="a_database_keeps_the_contract"),
    "wait-cancelled": partial(waits.broken_wait, disturb=waits.cancel),
    "wait-terminated": partial(waits.broken_wait, disturb=waits.terminate),
    "wait-restarted": partial(waits.broken_wait, disturb=waits.restart),
    "schemas": hosted.schemas,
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
    "lost-home": homes.lost_home,
    "moving": volumes.moving,
    "from-bucket": setups.from_bucket,
    "repair": volumes.repair,
    "backup": setups.backup,
    "like-cloudnative-pg": setups.like_cloudnative_pg,
    "login-storm": scarcity.login_storm,
    "full-disk": scarcity.full_disk,
    "table-limit": scarcity.table_limit,
    "largest-first": scarcity.largest_first,
    "few-connections": scarcity.few_connections,
    "forgetful-proxy": scarcity.forgetful_proxy,
    "wrong-standbys": hosted.wrong_standbys,
    "misplaced": hosted.misplaced,
    "relocated": hosted.relocated,
    "providers": hosted.providers,
    "silent-address": hosted.silent_address,
    "change-capture": hosted.change_capture,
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


@pytest.mark.soak
@pytest.mark.parametrize("mode", ["session", "transaction"])
@pytest.mark.parametrize("name", ["history", "wait-cancelled", "wait-terminated", "wait-restarted"])
def test_pgbouncer(site, name, mode):
    url = site.store.url.replace(site.cluster.url, Pooler(site, mode).url)
    site.use(dataclasses.replace(site.store, url=url))
    print(CHECKS[name](site), end="")
