"""Runs Celery on Waybill. The import adds the broker URL `waybill://`; then call `setup`.

For an application that you cannot change, set `CELERY_LOADER=waybill.celery:Loader` instead.
"""

# mypy: allow-untyped-calls, allow-subclassing-any, disable-error-code="import-untyped"
from typing import Any

from celery import Celery, signals
from celery.loaders import default
from celery.loaders.app import AppLoader
from kombu.transport import TRANSPORT_ALIASES

from . import _caller, _current, _groups, _options, _pools, _routes, _successors
from ._current import current
from ._server import is_waybill
from ._step import Step

__all__ = ["Loader", "current", "setup"]

TRANSPORT_ALIASES["waybill"] = "waybill.celery._kombu:Transport"


def setup(app: Celery) -> None:
    """Prepares an application, in its senders and its workers. Call it right after `Celery()`.

    On Waybill, a task is now by default acknowledged at its end, so it runs again if its worker
    dies, and should be idempotent. A setting that the application states stays as it is.
    """
    _install(app)
    if app.configured:
        _options.change_defaults(app)


class Loader(AppLoader):
    """Prepares each application of a process, as `setup` does."""

    def __init__(self, app: Celery, **options: Any) -> None:
        super().__init__(app, **options)
        _install(app)

    def read_configuration(self, *args: Any, **options: Any) -> Any:
        """Without `-A`, Celery's commands look for a module `celeryconfig`."""
        if self.app.main == "default":
            return default.Loader(self.app).read_configuration()
        return super().read_configuration(*args, **options)


def _install(app: Celery) -> None:
    if app in _routes.apps:
        return
    _routes.apps.add(app)
    app.steps["consumer"].add(Step)
    _caller.install(app)
    _pools.install(app)
    _groups.install()
    _successors.install()
    _current.finish_output_last()
    # Reading the configuration now would load Django's settings too early.
    app.on_after_configure.connect(_options.change_defaults)


def _check_setup(instance: Any, **_: object) -> None:
    """The import alone gives a worker that seems to work."""
    if instance.app not in _routes.apps and is_waybill(instance.app.connection_for_read()):
        # Celery would only log any other exception of a signal's receiver.
        raise SystemExit(
            "this worker would lose tasks if it died, and record failed tasks as succeeded jobs; "
            "call waybill.celery.setup(app) right after Celery()"
        )


signals.celeryd_after_setup.connect(_check_setup)
