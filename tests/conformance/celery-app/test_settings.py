"""How `setup` treats an application's settings. That differs between Celery's versions."""

import celery
import pytest
import waybill.celery
from celery import Celery

KEYS = ("task_acks_late", "task_reject_on_worker_lost", "worker_prefetch_multiplier")
STATED = (False, False, 4)


def values(app: Celery) -> tuple[object, ...]:
    return tuple(app.conf[key] for key in KEYS)


@pytest.mark.parametrize("is_loaded", [False, True])
@pytest.mark.parametrize(
    ("namespace", "names"),
    [
        (None, KEYS),
        ("CELERY", [f"CELERY_{key.upper()}" for key in KEYS]),
        (None, ["CELERY_ACKS_LATE", "CELERY_REJECT_ON_WORKER_LOST", "CELERYD_PREFETCH_MULTIPLIER"]),
    ],
)
def test_stated_settings_stay(namespace: str | None, names: list[str], is_loaded: bool) -> None:
    app = Celery(broker="waybill://", set_as_current=False)
    app.config_from_object(dict(zip(names, STATED, strict=True)), namespace=namespace)
    if is_loaded:
        assert values(app) == STATED
    waybill.celery.setup(app)
    assert values(app) == STATED


def test_the_defaults_follow_the_broker(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WAYBILL_CONCURRENCY", "7")
    app = Celery(broker="redis://", set_as_current=False)
    waybill.celery.setup(app)
    assert values(app) == values(Celery(set_as_current=False))
    assert not app.conf.worker_concurrency
    app.conf.broker_url = ["waybill://a", "waybill://b"]
    assert (*values(app), app.conf.worker_concurrency) == (True, True, 1, 7)


def test_an_untested_celery_and_idle_options_are_named(server, caplog, monkeypatch) -> None:
    monkeypatch.setattr(celery, "VERSION", (9, 0, 0))
    options = {"visibility_timeout": 60, "max_retries": 1}
    app = Celery(broker=server.url, broker_transport_options=options, set_as_current=False)
    app.send_task("shop.add")
    assert "is not tested with Waybill" in caplog.text
    assert "have no effect on Waybill: visibility_timeout\n" in caplog.text
