"""Runs Celery on Waybill. The import adds the broker URL `waybill://`; then call `setup`."""

# mypy: allow-untyped-calls, allow-subclassing-any, disable-error-code="import-untyped"
from typing import Any

from celery import Celery, signals
from celery.utils.text import match_case
from kombu.transport import TRANSPORT_ALIASES

from .._wire import log
from .._work import concurrency_or_variable
from . import _caller, _groups, _pools, _routes, _successors
from ._current import current
from ._server import is_waybill
from ._step import Step

__all__ = ["current", "setup"]

TRANSPORT_ALIASES["waybill"] = "waybill.celery._kombu:Transport"


def setup(app: Celery) -> None:
    """Prepares an application, in its senders and its workers. Call it right after `Celery()`.

    A task is now acknowledged at its end, so it runs again if its worker dies, and should be
    idempotent. A task with `acks_late=False` still runs at most once.
    """
    if app in _routes.apps:
        return
    _routes.apps.add(app)
    app.steps["consumer"].add(Step)
    _caller.install(app)
    _pools.install(app)
    _groups.install()
    _successors.install()
    # Reading the configuration now would load Django's settings too early.
    app.on_after_configure.connect(_configure)
    if app.configured:
        _configure(app)


def _configure(sender: Celery, **_: object) -> None:
    needed = {
        "task_acks_late": True,
        "task_reject_on_worker_lost": True,
        "worker_prefetch_multiplier": 1,
    }
    for key, value in needed.items():
        sender.conf[key] = value
        # Before Celery 5.7, a key with a prefix, as in Django's settings, hides the plain one.
        if sender.conf[key] != value:
            sender.conf[match_case(sender.conf.prefix + key, sender.conf.prefix)] = value
    if not sender.conf.worker_concurrency and (stated := concurrency_or_variable(None, default=0)):
        sender.conf.worker_concurrency = stated


def _check_setup(instance: Any, **_: object) -> None:
    """The import alone gives a worker that seems to work."""
    if instance.app not in _routes.apps and is_waybill(instance.app.connection_for_read()):
        log.warning(
            "this worker can lose tasks if it dies, and records failed tasks as succeeded jobs; "
            "call waybill.celery.setup(app) right after Celery()"
        )


signals.celeryd_after_setup.connect(_check_setup)
