"""Enqueues with the option `database`. test_drivers.py prepares the database."""

import asyncio
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from unittest import TestCase
from urllib.parse import urlsplit

import django
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.management import call_command
from django.db import transaction
from django.tasks import task

URL = urlsplit(os.environ["DATABASE_URL"])
LOGIN = {"USER": URL.username, "PASSWORD": URL.password, "HOST": URL.hostname, "PORT": URL.port}
BACKEND = {"BACKEND": "waybill.django.Backend", "QUEUES": ["django"]}
settings.configure(
    INSTALLED_APPS=["waybill.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "app"} | LOGIN},
    TASKS={"default": BACKEND | {"OPTIONS": {"database": "default"}}},
)
django.setup()
texts: list[str] = []


@task(queue_name="django", priority=20)
def note(text: str) -> str:
    texts.append(text)
    return text


def main() -> None:
    from waybill.django import Backend

    call_command("waybill_work", until_empty=True)
    with transaction.atomic():
        note.enqueue("rolled back")
        transaction.set_rollback(True)
    with transaction.atomic():
        result = note.enqueue("before")
        with transaction.atomic():
            note.enqueue("savepoint")
            transaction.set_rollback(True)
        note.enqueue("later")
    asyncio.run(note.aenqueue("without a transaction"))
    with ThreadPoolExecutor() as pool:
        early = pool.submit(note.get_result, result.id)
        relay = os.environ["PROGRAM"], "outbox", "relay", URL.geturl(), "--until-empty"
        subprocess.run(relay, check=True)
        assert early.result().status == "READY"
    call_command("waybill_work", until_empty=True)
    result.refresh()
    assert result.return_value == "before"
    assert sorted(texts) == ["before", "later", "without a transaction"], texts
    with TestCase().assertRaisesRegex(ImproperlyConfigured, "must name an entry of DATABASES"):
        Backend("wrong", BACKEND | {"OPTIONS": {"database": "absent"}})
