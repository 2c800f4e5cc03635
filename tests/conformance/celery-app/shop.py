"""An ordinary Celery application. Only `create` and the tasks with checkpoints know Waybill."""

import asyncio
import json
import os
import signal
import sys
import time

import waybill.celery
from celery import Celery, Task, group, shared_task, signals
from celery.exceptions import Ignore, Reject, SoftTimeLimitExceeded, WorkerShutdown
from celery.worker.request import Request
from kombu import Exchange, Queue
from kombu.common import Broadcast


def create(broker, backend, calls_setup=True, **settings):
    app = Celery("shop", broker=broker, backend=backend)
    if broker.startswith("waybill") and calls_setup:
        waybill.celery.setup(app)
    else:
        app.conf.update(task_acks_late=True, worker_prefetch_multiplier=1)
    app.conf.update(
        accept_content=["json", "pickle"],
        task_track_started=True,
        task_routes={"shop.mail": {"queue": "mail.out"}},
        task_queues=[
            Queue("celery", routing_key="celery"),
            Queue("mail.out", routing_key="mail.out"),
            Queue("videos", Exchange("media", "topic"), "video.#"),
            Broadcast("everybody"),
        ],
        beat_schedule={"often": {"task": "shop.note", "schedule": 0.5, "args": ["beat"]}},
        worker_lost_wait=1,
        **settings,
    )
    return app


def write(line):
    with open("notes", "a") as notes:
        notes.write(f"{line}\n")


@signals.worker_ready.connect
def on_ready(sender, **_):
    write(f"ready {sender.hostname}")


@signals.task_revoked.connect
def on_revoked(request, **_):
    write(f"revoked {request.id}")


@shared_task
def add(x, y):
    return x + y


@shared_task
def total(numbers):
    return sum(numbers)


@shared_task
def show(*args, **kwargs):
    return repr((args, kwargs))


@shared_task
def note(line):
    write(line)
    return time.time()


@shared_task(rate_limit="1/h")
def hourly(line):
    write(line)


@shared_task
def fail(*_):
    raise KeyError("no such order")


@shared_task
def errback(request, error, _traceback):
    write(f"errback {request.id} {type(error).__name__}")


@shared_task(bind=True)
def look(self, *names):
    return [self.request.get(name) for name in names]


@shared_task(bind=True)
def mail(self):
    return self.request.delivery_info["routing_key"]


@shared_task(bind=True, max_retries=2)
def flaky(self, failures, countdown=0):
    if self.request.retries < failures:
        raise self.retry(exc=OSError("not yet"), countdown=countdown)
    return [self.request.retries, self.request.delivery_info["priority"]]


@shared_task(bind=True, autoretry_for=[ZeroDivisionError], default_retry_delay=0.1)
def automatic(self):
    return 1 / self.request.retries


@shared_task(bind=True)
def replaced(self, count):
    return self.replace(group(add.s(it, it) for it in range(count)) | total.s())


@shared_task(bind=True)
def ignored(self):
    self.update_state(state="PARKED", meta={"step": 3})
    raise Ignore


@shared_task(bind=True)
def rejecting(self):
    if not os.path.exists(self.request.id):
        open(self.request.id, "w").close()
        raise Reject("later", requeue=True)
    return self.request.delivery_info["redelivered"]


@shared_task
def sleepy():
    try:
        time.sleep(600)
    except SoftTimeLimitExceeded:
        return "woken"


@shared_task(acks_late=False)
def early():
    return "early"


class OwnRequest(Request):
    def on_failure(self, *args, **options):
        write(f"request {self.id}")
        return super().on_failure(*args, **options)


class OwnTask(Task):
    Request = OwnRequest


@shared_task(base=OwnTask)
def customised():
    raise ValueError("custom")


@shared_task
def crash():
    os.kill(os.getpid(), signal.SIGKILL)


@shared_task(bind=True)
def crash_once(self):
    return self.request.retries or crash()


@shared_task
def exhaust():
    write("exhaust")
    raise MemoryError


@shared_task
def shut_down():
    raise WorkerShutdown


class Mortal(Task):
    def after_return(self, *_):
        if not self.request.delivery_info["redelivered"]:
            crash()


@shared_task(base=Mortal)
def mortal():
    """Its first process dies after Celery has sent its successors."""
    write("mortal")


@shared_task
def spawn(count):
    for _ in range(count):
        note.delay("child")


@shared_task
def leave():
    sys.exit(3)


@shared_task
def run_async():
    return asyncio.run(asyncio.sleep(0, "done"))


@shared_task
def gated(name):
    write(f"begin {name}")
    while not os.path.exists(name):
        time.sleep(0.05)
    return 1


@shared_task
def stubborn():
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    gated("stubborn")


@shared_task
def resume(name):
    job = waybill.celery.current()
    job.save((job.checkpoint or 0) + 1)
    job.progress(0.5, "half")
    try:
        write(f"begin {name}")
        while not os.path.exists(name):
            time.sleep(0.05)
            if job.stopping:
                job.save(job.checkpoint)
    finally:
        write(f"end {name}")
    return [job.attempt, job.checkpoint, job.tenant]


@shared_task(bind=True, max_retries=3, default_retry_delay=0)
def paged(self):
    if self.request.retries == 1:
        raise self.retry()  # without a look at its job
    job = waybill.celery.current()
    write(f"page {job.checkpoint}")
    job.save((job.checkpoint or 0) + 1)
    if job.checkpoint == 2:
        raise Reject(requeue=True)
    if job.checkpoint < 4:
        raise self.retry()
    return self.replace(resume.s("replacement"))


@shared_task
def talk(end):
    job = waybill.celery.current()
    job.write("first\n")
    time.sleep(0.05)  # The next text waits for the pause between two calls.
    job.write("last\n")
    if end == "fail":
        raise KeyError(end)
    if end == "reject":
        raise Reject(requeue=False)


@shared_task
def announce(gate):
    waybill.celery.current().write(gate)
    while not os.path.exists(gate):
        time.sleep(0.01)


def sign_off(task, **_):
    if task.name == talk.name:
        waybill.celery.current().write("bye\n")


if "SHOP" in os.environ:
    app = create(**json.loads(os.environ["SHOP"]))
    signals.task_postrun.connect(sign_off)  # after `setup`, as in most applications
