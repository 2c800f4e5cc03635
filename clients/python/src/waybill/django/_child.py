"""Imported by a child process of `waybill_work`, which it gives the queues of its worker."""

import json
import os

import django


def load() -> None:
    django.setup()
    # The command's module needs the settings.
    from .management.commands import waybill_work

    alias, names, verbosity = json.loads(os.environ.pop(waybill_work.ORDER_VARIABLE))
    waybill_work.log_tasks(verbosity)
    waybill_work.declare(alias, names)


load()
