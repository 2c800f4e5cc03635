import os
import sys
import time
from pathlib import Path

import waybill.django
from django.db import connection
from django.tasks import task

from shop.models import Order

seen = []


class Declined(Exception):
    pass


@task
def echo(*args, **kwargs):
    seen.extend(args)
    return args, kwargs


@task
async def zählt_the_orders_and_has_a_name_that_is_too_long_for_the_tag_of_a_job():
    return await Order.objects.acount()


count = zählt_the_orders_and_has_a_name_that_is_too_long_for_the_tag_of_a_job


@task(takes_context=True)
def flaky(context, failures):
    job = waybill.django.current()
    assert (job.checkpoint or 0) == context.attempt - 1
    job.save(context.attempt)
    if context.attempt <= failures:
        raise Declined("x" * 9000 + f" in attempt {context.attempt}")
    return context.task_result.id, len(context.task_result.errors)


@task
def misbehave(how):
    if how == "exit":
        sys.exit(3)
    if how == "crash":
        os.abort()
    if how == "snooze":
        raise waybill.Snooze(3600)
    return {"nan": float("nan"), "object": object()}[how]


@task
def break_connection():
    Order.objects.count()
    connection.connection.close()


@task
def wait_for(file):
    Path(f"{file}.begun").touch()
    while not Path(file).exists():
        time.sleep(0.02)
