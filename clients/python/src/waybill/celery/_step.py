"""The part of a Celery worker that decides which of its messages become requests."""

# mypy: allow-untyped-calls, allow-subclassing-any, disable-error-code="import-untyped"
import functools
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from celery import bootsteps
from celery.worker import state
from kombu.utils.imports import symbol_by_name

from .._attempt import Outcome
from .._client import pod_queue
from .._outcomes import Snooze, nack_for
from .._wire import Fields, log
from . import _loop
from ._ends import Ends
from ._envelope import name_of, timestamp
from ._intake import RELEASE, SLOT_WAIT_S
from ._request import Request
from ._routes import task_queues
from ._server import is_waybill

DEFAULT_JOB_TIMEOUT_MS = 3 * 3600 * 1000
# How long a shutdown waits for a server that is away, to store the last outcomes.
WARM_PATIENCE_S, COLD_PATIENCE_S = 600, 5
RATE_SNOOZE_MAX_S = 300


class Step(bootsteps.StartStopStep):
    name = "waybill"
    requires = ("celery.worker.consumer.tasks:Tasks",)

    def __init__(self, consumer: Any, **options: Any) -> None:
        super().__init__(consumer, **options)
        self._consumer, self._app = consumer, consumer.app
        self._followers: dict[str, Future[None]] = {}
        self._next_turns: dict[str, float] = {}
        self.enabled = is_waybill(consumer.conninfo)
        if self.enabled:
            if (name := pod_queue()[1]) and not has_chosen_queues(self._app):
                known = [it for it in task_queues(self._app) if name_of(it) == name]
                self._app.amqp.queues.select(known or [name])
            self._adapt_tasks()
            create = consumer.create_task_handler
            consumer.create_task_handler = lambda: functools.partial(self._on_message, create())

    def start(self, consumer: Any) -> None:
        self._channel = consumer.task_consumer.channel
        self._channel.owner, self._channel.server.has_worker = self, True
        self._channel.basic_qos()
        consumer.on_decode_error = consumer.task_consumer.on_decode_error = self._on_decode_error
        if early := [name for name, task in self._app.tasks.items() if not task.acks_late]:
            log.warning("without acks_late, these tasks are lost with their worker: %s", early)

    def stop(self, consumer: Any) -> None:
        while self._followers:
            self._followers.popitem()[1].cancel()

    shutdown = stop

    def capacity(self) -> int:
        pool, scaler = self._consumer.pool, getattr(self._consumer.controller, "autoscaler", None)
        if scaler:
            return max(int(scaler.max_concurrency), 1)
        return max(int(pool.limit if pool.is_green else pool.num_processes), 1)

    def patience(self) -> float:
        return COLD_PATIENCE_S if is_set(state.should_terminate) else WARM_PATIENCE_S

    def on_consume(self, queue: str, settings: Fields) -> None:
        if queue not in self._followers:
            ends = Ends(self._consumer, self._channel, queue)
            self._followers[queue] = _loop.start(ends.follow())
        timeout_s = settings.get("jobTimeoutMs", DEFAULT_JOB_TIMEOUT_MS) / 1000
        limited = [self._consumer.controller, *self._app.tasks.values()]
        if (longest := max(it.time_limit or it.soft_time_limit or 0 for it in limited)) > timeout_s:
            log.warning(
                "a task has a time limit of %d s, but queue %s retries a job after %d s; "
                "run `waybill queue update %s --job-timeout %ds`",
                *(longest, queue, timeout_s, name_of(queue), longest + 60),
            )

    def on_pod_deleted(self) -> None:
        """Begins a warm shutdown, with the exit code 0."""
        if not (is_set(state.should_stop) or is_set(state.should_terminate)):
            state.should_stop = 0

    def _adapt_tasks(self) -> None:
        for task in self._app.tasks.values():
            own = symbol_by_name(task.Request)
            if issubclass(own, Request):  # from an earlier worker of this process
                bases: tuple[type, ...] = (own,)
            else:
                bases = (Request,) if issubclass(Request, own) else (own, Request)
            task.Request = type(own.__name__, bases, {"pool": self._consumer.pool})

    def _on_message(self, handle: Callable[[Any], None], message: Any) -> None:
        try:
            outcome = message.lease and self._put_off(message)
        except Exception as error:
            return self._on_decode_error(message, error)
        if outcome:
            message.channel.settle(message.delivery_tag, outcome)
            return
        try:
            handle(message)
        except Exception as error:
            # The worker ends. An uncounted release would let the job end all workers, for ever.
            message.channel.settle(message.delivery_tag, ("nack", nack_for(error)))
            raise

    def _on_decode_error(self, message: Any, error: Exception) -> None:
        """Celery would acknowledge the message, so that its job succeeded."""
        log.error("cannot decode %s: %r", message.lease or "a broadcast", error)
        message.channel.settle(message.delivery_tag, ("nack", nack_for(error) | {"retry": False}))

    def _put_off(self, message: Any) -> Outcome | None:
        """Returns the outcome of a task that this worker cannot begin now."""
        if is_set(state.should_stop) or is_set(state.should_terminate):
            return RELEASE
        # Version 1 of Celery's protocol has no headers, so the server knows no `eta`.
        old = {} if "task" in message.headers else message.decode()
        if (name := (old or message.headers)["task"]) not in self._consumer.strategies:
            unknown: Outcome = message.lease._unknown(f"task {name!r}")
            return unknown
        if not isinstance(body := message.decode(), dict) and len(body) != 3:
            raise ValueError("the body is not that of a task")
        wait_s = timestamp(old["eta"]) - time.time() if old.get("eta") else 0
        if wait_s <= SLOT_WAIT_S:
            wait_s = self._wait_for_rate(name)
        return ("nack", nack_for(Snooze(min(wait_s, 3600)))) if wait_s else None

    def _wait_for_rate(self, name: str) -> float:
        """A task must not wait long for its `rate_limit` in a slot that others could use."""
        if self._consumer.disable_rate_limits or not (bucket := self._consumer.task_buckets[name]):
            return 0
        interval_s, now = 1 / bucket.fill_rate, time.monotonic()
        wait_s: float = bucket.expected_time() + len(bucket.contents) * interval_s
        if wait_s <= SLOT_WAIT_S:
            return 0
        wait_s = min(max(wait_s, self._next_turns.get(name, 0) - now), RATE_SNOOZE_MAX_S)
        self._next_turns[name] = now + wait_s + interval_s
        return wait_s


def has_chosen_queues(app: Any) -> bool:
    return app.amqp.queues._consume_from is not None


def is_set(flag: object) -> bool:
    """Celery's flags for a shutdown hold its exit code, which may be 0."""
    return flag is not None and flag is not False
