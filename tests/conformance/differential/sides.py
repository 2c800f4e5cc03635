"""The two servers, with the same settings."""

import contextlib
import dataclasses
import pathlib
from collections.abc import Callable, Iterator

from apache import BROKER_NAME, PATIENT, Apache
from bridge import UNVERIFIED
from harness import ports, servers
from packages import QUICK_JVM

SETTINGS = {
    "autoCreateTopicEnable": "true",
    "autoCreateSubscriptionGroup": "true",
    "traceTopicEnable": "true",
    "transactionTimeOut": 1000,
    "transactionCheckInterval": 1000,
}
# Waybill always filters by SQL92. Smaller files make Apache start and stop sooner.
APACHE_ONLY = {
    "enablePropertyFilter": "true",
    "maxHashSlotNum": 10_000,
    "maxIndexNum": 100_000,
    "mappedFileSizeTimerLog": 1 << 20,
    "mappedFileSizeConsumeQueue": 20_000,
}


@dataclasses.dataclass
class Side:
    """A server with one broker."""

    name: str
    name_server: str
    broker: str
    restart: Callable[[], None]


@contextlib.contextmanager
def apache(folder: pathlib.Path) -> Iterator[Side]:
    """Runs Apache's name server and broker."""
    server = Apache(
        folder / "apache",
        recall=True,
        broker_set=SETTINGS | PATIENT | APACHE_ONLY,
        java_options=["-XX:-UseG1GC", *QUICK_JVM, *UNVERIFIED],
        detached=False,
    )
    try:
        server.up(proxy=False)
        yield Side("apache", server.namesrv, server.broker, server.restart_broker)
    finally:
        server.kill()
        server.stop()


@contextlib.contextmanager
def waybill(folder: pathlib.Path) -> Iterator[Side]:
    """Runs Waybill's broker, which is its own name server."""
    own = {"brokerName": BROKER_NAME, "vipChannelEnabled": "true", "diskMaxUsedSpaceRatio": 100}
    with servers.broker(folder, ports.address(vip=True), **SETTINGS | own) as broker:

        def restart() -> None:
            broker.stop()
            broker.start()

        yield Side("waybill", broker.address, broker.address, restart)
