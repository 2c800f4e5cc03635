"""Celery's settings: the defaults that differ on Waybill, and the options that have no effect."""

# mypy: allow-untyped-calls, allow-subclassing-any, disable-error-code="import-untyped"
import functools
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

import celery
from celery.app import defaults
from kombu.utils.functional import maybe_list

from .._wire import Fields, log
from .._work import concurrency_or_variable

OLDEST_TESTED, NEWEST_TESTED = (5, 5), (5, 7)
# Each also under its name from before Celery 4.
DEFAULTS = {
    "task_acks_late": True,
    "CELERY_ACKS_LATE": True,
    "task_reject_on_worker_lost": True,
    "CELERY_REJECT_ON_WORKER_LOST": True,
    "worker_prefetch_multiplier": 1,
    "CELERYD_PREFETCH_MULTIPLIER": 1,
}
CONCURRENCY = ("worker_concurrency", "CELERYD_CONCURRENCY")
OWN_OPTIONS = {"timeout", "full_timeout", "tenant_header", "first_priority"}
REDIS_OPTIONS = {"global_keyprefix", "priority_steps", "queue_order_strategy", "socket_timeout"}
# kombu applies these itself.
KOMBU_OPTIONS = {"max_retries", "interval_start", "interval_step", "interval_max", "errback"}
KOMBU_OPTIONS |= {"connect_retries_timeout", "callback", "body_encoding", "deadletter_queue"}
QUEUE_ORDERS = ("round_robin", "priority", "sorted")
RETRY_POLICY = ("task_publish_retry_policy", "CELERY_TASK_PUBLISH_RETRY_POLICY")

# Tells whether the user's retry policy alone decides how long the current send waits in an outage.
# Reading Celery's settings is slow, so a send that succeeds does not ask.
policy_check: ContextVar[Callable[[], bool]] = ContextVar("waybill policy", default=lambda: False)


class Defaults(dict[str, Any]):
    """Celery's defaults, behind all that is stated. The broker may still change after `setup`."""

    def __init__(self, usual: Fields, conf: Any) -> None:
        super().__init__(usual)
        self._conf = conf

    def __getitem__(self, key: str) -> Any:
        usual = super().__getitem__(key)
        if key in DEFAULTS and self._is_on_waybill():
            return DEFAULTS[key]
        if key in CONCURRENCY and self._is_on_waybill():
            return concurrency_or_variable(None, default=0) or usual
        return usual

    def _is_on_waybill(self) -> bool:
        """Making a connection would need the packages of another broker."""
        url = maybe_list(self._conf.broker_read_url or "")[0]
        return bool(url.startswith("waybill://") or self._conf.broker_transport == "waybill")


def change_defaults(sender: Any, **_: object) -> None:
    conf = sender.conf
    conf.maps[-1] = conf.defaults[-1] = Defaults(conf.maps[-1], conf)


def states_policy(conf: Any, call: Fields) -> bool:
    """Celery's own default gives up within a second, so it would not outlast a server's restart."""
    if "timeout" in conf.broker_transport_options:
        return False
    retries = conf.task_publish_retry if call.get("retry") is None else call["retry"]
    return (
        not retries
        or bool(call.get("retry_policy"))
        or conf.task_publish_retry_policy != defaults.DEFAULTS[RETRY_POLICY[0]]
        or any(name in stated for stated in conf.maps[:-1] for name in RETRY_POLICY)
    )


def check(options: Fields) -> None:
    """Names what has no effect among the options of a connection, once in each process."""
    ignored = sorted(options.keys() - OWN_OPTIONS - REDIS_OPTIONS - KOMBU_OPTIONS)
    if options.get("queue_order_strategy", "round_robin") not in QUEUE_ORDERS:
        ignored.append("queue_order_strategy")
    if ignored:
        warn_once(f"these broker_transport_options have no effect on Waybill: {', '.join(ignored)}")
    if options.get("global_keyprefix"):
        warn_once(
            "global_keyprefix gives no separate queues on Waybill: a worker hands on the tasks of "
            "other prefixes, but runs those that have none or come from waybill 0.4.0; to keep "
            "applications apart, replace it with a namespace, as in waybill://HOST/staging"
        )
    if options.get("first_priority") not in (None, "lowest", "highest"):
        raise ValueError("first_priority in broker_transport_options must be lowest or highest")
    if not OLDEST_TESTED <= tuple(celery.VERSION[:2]) <= NEWEST_TESTED:
        tested = "{}.{} to {}.{}".format(*OLDEST_TESTED, *NEWEST_TESTED)
        warn_once(f"Celery {celery.__version__} is not tested with Waybill; use {tested}")


def stated_first_priority(options: Fields) -> str | None:
    """Whoever states Redis's options for priorities means its direction."""
    if "first_priority" in options:
        return str(options["first_priority"])
    if "priority_steps" in options or "queue_order_strategy" in options:
        return "lowest"
    return None


@functools.lru_cache(maxsize=256)
def warn_once(text: str) -> None:
    log.warning("%s", text)
