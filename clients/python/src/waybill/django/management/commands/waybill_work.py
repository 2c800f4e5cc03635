"""The worker for Django's tasks."""

import json
import logging
import os
import sys
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core.management import BaseCommand, CommandError, CommandParser
from django.tasks import DEFAULT_TASK_BACKEND_ALIAS, task_backends

from waybill import Error, Queue, _client, _command, _reload, _work
from waybill.django import Backend, _tasks
from waybill.django._runner import Functions, Runner

# Tells a child process which queues to declare. Importing the module does that.
ORDER_VARIABLE, CHILD_MODULE = "WAYBILL_DJANGO_WORKER", "waybill.django._child"


class Command(BaseCommand):
    help = "Runs tasks until SIGTERM or Ctrl-C, and then finishes those that have begun."

    def add_arguments(self, parser: CommandParser) -> None:
        add = parser.add_argument
        add("queues", nargs="*", help="By default WAYBILL_QUEUE, or all QUEUES of the back end.")
        add("--backend", default=DEFAULT_TASK_BACKEND_ALIAS, help="Its name in TASKS.")
        add("--concurrency", type=int, help="For each queue; by default WAYBILL_CONCURRENCY, or 1.")
        add("--drain-timeout", type=seconds, help="The time for finishing tasks after a signal.")
        add("--until-empty", action="store_true", help="Run the ready tasks on this thread; end.")
        _command.add_options(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        if options["reload"]:
            sys.exit(supervise())
        _reload.end_with(options["lifeline"])
        try:
            names = options["queues"] or _client.pod_queue()[1].split()
            queues = declare(options["backend"], names)
            if options["until_empty"]:
                # A task may enqueue one for an earlier queue.
                while sum(queue.drain() for queue in queues) and len(queues) > 1:
                    pass
            else:
                log_tasks(options["verbosity"])
                if options["processes"]:
                    order = [options["backend"], names, options["verbosity"]]
                    os.environ[ORDER_VARIABLE] = json.dumps(order)
                # Processes and a number of jobs belong to the whole worker, not to a queue.
                is_shared = bool(options["processes"] or options["max_jobs"])
                worker_options = _command.read_options(options, (CHILD_MODULE,), is_shared)
                _work.work([queue._registry for queue in queues], worker_options)
        except (Error, ValueError) as error:
            raise CommandError(error) from error


def seconds(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        return _command.duration(text)


def supervise() -> int:
    """Runs this command line again after each change in the project's own apps."""
    if "--reload" not in sys.orig_argv:
        raise CommandError("--reload works only on the command line, and must be spelled out")
    own = [app.name for app in apps.get_app_configs() if "site-packages" not in app.path]
    return _reload.supervise([sys.executable, *sys.orig_argv[1:]], tuple(own))


def log_tasks(verbosity: int) -> None:
    """Without DEBUG, Django's default logging shows neither tasks nor their tracebacks."""
    if settings.LOGGING or logging.getLogger().hasHandlers():
        return
    logger = logging.getLogger("django.tasks")
    logger.setLevel(logging.INFO if verbosity else logging.ERROR)
    if not settings.DEBUG:
        logger.addHandler(logging.StreamHandler())


def declare(alias: str, names: list[str]) -> list[Queue]:
    """Gives each queue every task, since a caller may choose the queue."""
    backend = task_backends[alias] if alias in task_backends else None
    if not isinstance(backend, Backend):
        raise CommandError(f"TASKS[{alias!r}] needs the BACKEND 'waybill.django.Backend'")
    if not (queues := {name: backend._queue(name) for name in names or sorted(backend.queues)}):
        raise CommandError("QUEUES is empty, so name the queues to work on")
    _tasks.discover()
    for name, queue in queues.items():
        queue._registry.functions = Functions()
        queue.job(name=Runner.NAME)(Runner(backend, name).run)
    return list(queues.values())
