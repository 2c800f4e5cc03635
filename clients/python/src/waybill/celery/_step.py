"""The part of a Celery worker that decides which of its messages become requests."""

# mypy: allow-untyped-calls, allow-subclassing-any, disable-error-code="import-untyped"
import contextlib
import functools
import itertools
import os
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from celery import bootsteps
from celery.worker import state
from celery.worker.consumer.mingle import Mingle
from kombu.exceptions import OperationalError
from kombu.utils.imports import symbol_by_name

from .. import _manage
from .._attempt import Outcome
from .._client import pod_queue
from .._errors import Rejected, Unavailable
from .._outcomes import Snooze, nack_for
from .._wire import log
from . import _current, _loop
from ._ends import Ends
from ._envelope import has_rabbitmq_priorities, label_of, name_of, timestamp
from ._intake import RELEASE
from ._options import stated_first_priority, warn_once
from ._request import Request
from ._routes import task_queues
from ._server import is_waybill

# The longest that a queue can have.
JOB_TIMEOUT_MAX_MS = 365 * 86_400_000
PREFETCH_MAX = 10_000
REVOCATIONS_RETRY_S = 15
# The longest wait of a task in a slot, for its `eta` or its `rate_limit`.
SLOT_WAIT_S = 1
# Tasks over their rate limit come back at this pace or faster, so that other workers get them too.
OFFERS_PER_S, OFFERS_PER_TURN = 10, 4
RATE_SNOOZE_S, RATE_SNOOZE_MAX_S = 5, 300


class Step(bootsteps.StartStopStep):
    name = "waybill"
    # A revocation must not fall between the reading of the old ones and the first command.
    requires = ("celery.worker.consumer.tasks:Tasks", "celery.worker.consumer.control:Control")

    def __init__(self, consumer: Any, without_mingle: bool = False, **options: Any) -> None:
        super().__init__(consumer, **options)
        self._consumer, self._app = consumer, consumer.app
        self._mingles = not without_mingle
        self._next_reading: Any = None
        self._ends: dict[str, Ends] = {}
        self._background: list[Future[Any]] = []
        # By a task's name: when the last one that is snoozed for its rate limit comes back.
        self._next_turns: dict[str, float] = {}
        self.enabled = is_waybill(consumer.conninfo)
        if self.enabled:
            if (name := pod_queue()[1]) and not has_chosen_queues(self._app):
                known = [it for it in task_queues(self._app) if name_of(it) == name]
                self._app.amqp.queues.select(known or [name])
            self._adapt_tasks()
            _current.finish_output_last()  # The application's modules are imported by now.
            create = consumer.create_task_handler
            consumer.create_task_handler = lambda: functools.partial(self._on_message, create())
            reset = consumer.reset_rate_limits
            consumer.reset_rate_limits = functools.partial(self._on_new_rates, reset)

    def start(self, consumer: Any) -> None:
        self._channel = consumer.task_consumer.channel
        self._channel.owner, self._channel.server.has_worker = self, True
        self._channel.basic_qos()
        consumer.on_decode_error = consumer.task_consumer.on_decode_error = self._on_decode_error
        if early := [name for name, task in self._app.tasks.items() if not task.acks_late]:
            log.warning("without acks_late, these tasks are lost with their worker: %s", early)
        self._read_revocations()
        if self._mingles and self._app.conf.worker_enable_remote_control:
            # Celery turns it off for this broker. The remote control warns of a refusal.
            with contextlib.suppress(OperationalError):
                Mingle(consumer, without_mingle=True).sync(consumer)

    def stop(self, consumer: Any) -> None:
        self._ends.clear()
        if self._next_reading:
            self._next_reading.cancel()
        while self._background:
            self._background.pop().cancel()

    shutdown = stop

    def capacity(self) -> int:
        pool, scaler = self._consumer.pool, getattr(self._consumer.controller, "autoscaler", None)
        if scaler:
            return max(int(scaler.max_concurrency), 1)
        return max(int(pool.limit if pool.is_green else pool.num_processes), 1)

    def prefetch(self) -> int:
        """With the multiplier 1, Celery's own count would let the pool `solo` hoard tasks."""
        multiplier = self._consumer.prefetch_multiplier
        if multiplier == 1 or self._app.conf.get("worker_disable_prefetch"):
            return self.capacity()
        return max(min(self._consumer.qos.value or PREFETCH_MAX, PREFETCH_MAX), self.capacity())

    def is_in_cold_shutdown(self) -> bool:
        return is_set(state.should_terminate)

    def on_consume(self, queues: list[str]) -> None:
        options = self._consumer.conninfo.transport_options
        if "priority_steps" in options and len(queues) > 1:
            warn_once(
                "unlike with priority_steps on Redis, a priority counts only within its queue"
            )
        arguments = map(self._channel.server.routes.arguments_of, queues)
        if not stated_first_priority(options) and any(map(has_rabbitmq_priorities, arguments)):
            warn_once(
                "in a queue with max_priority or of the type quorum, the highest priority goes "
                "first, unlike on Redis; state first_priority in broker_transport_options"
            )
        limited = [self._consumer.controller, *self._app.tasks.values()]
        longest_s = max(owner.time_limit or owner.soft_time_limit or 0 for owner in limited)
        for queue in queues:
            if name_of(queue) not in self._ends:
                ends = self._ends[name_of(queue)] = Ends(self._consumer, self._channel, queue)
                self._background.append(_loop.start(ends.follow()))
                self._background.append(_loop.start(self._lift_timeout(queue, longest_s)))

    def on_pod_deleted(self) -> None:
        """Begins a warm shutdown, with the exit code 0."""
        if not (is_set(state.should_stop) or is_set(state.should_terminate)):
            state.should_stop = 0

    def _read_revocations(self) -> None:
        """Repeats itself before Celery forgets them, unless the user has said when it should."""
        is_limited = "CELERY_WORKER_REVOKE_EXPIRES" in os.environ
        since_ms = (time.time() - state.REVOKE_EXPIRES) * 1000 if is_limited else 0
        pause_s = max(state.REVOKE_EXPIRES / 2, REVOCATIONS_RETRY_S)
        try:
            ids = self._channel.server.shared.revoked(since_ms)
            for id in itertools.islice(ids, state.REVOKES_MAX):
                state.revoked.add(id)
        except Unavailable:
            pause_s = REVOCATIONS_RETRY_S
        self._next_reading = self._consumer.timer.call_after(pause_s, self._read_revocations)

    async def _lift_timeout(self, queue: str, longest_s: float) -> None:
        """Only a timeout that somebody has set on the queue may end a task, not the default."""
        channel = self._channel.server.channel(queue, is_blocking=False)
        timeout_ms = (await channel.repeat(channel.declare)).get("jobTimeoutMs")
        if timeout_ms is None:
            lift = functools.partial(channel.update, {"jobTimeoutMs": JOB_TIMEOUT_MAX_MS})
            with contextlib.suppress(Rejected):  # The queue is an administrator's.
                await channel.repeat(lift)
                return
        if timeout_ms is None or longest_s * 1000 > timeout_ms:
            log.warning(
                "Celery may let a task run for longer than %s, after which queue %s retries it; "
                "run `waybill queue update %s --job-timeout %s`, or set the JobQueue's",
                f"{timeout_ms // 1000} s" if timeout_ms else "the default job timeout",
                *(queue, name_of(queue), f"{longest_s + 60:.0f}s" if timeout_ms else "365d"),
            )

    def _adapt_tasks(self) -> None:
        for task in self._app.tasks.values():
            own = symbol_by_name(task.Request)
            if issubclass(own, Request):  # from an earlier worker of this process
                bases: tuple[type, ...] = (own,)
            else:
                bases = (Request,) if issubclass(Request, own) else (own, Request)
            task.Request = type(own.__name__, bases, {"pool": self._consumer.pool})

    def _on_message(self, handle: Callable[[Any], None], message: Any) -> None:
        if message.lease and (ends := self._ends.get(message.lease.delivery.message.topic)):
            ends.note_task()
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
        wait_s: float = bucket.expected_time() + len(bucket.contents) / bucket.fill_rate
        if wait_s <= SLOT_WAIT_S:
            return 0
        now = time.monotonic()
        turn_s = min(max(self._next_turns.get(name, 0) - now, 0), RATE_SNOOZE_MAX_S)
        pace = max(OFFERS_PER_S, OFFERS_PER_TURN * bucket.fill_rate)
        self._next_turns[name] = now + turn_s + 1 / pace
        return max(min(wait_s, RATE_SNOOZE_S), turn_s)

    def _on_new_rates(self, reset: Callable[[], None]) -> None:
        """Ends the snoozes that an old limit has caused."""
        reset()
        tags = " || ".join(map(label_of, self._next_turns))
        self._next_turns.clear()

        async def wake(queue: str) -> None:
            channel = self._channel.server.channel(queue, is_blocking=False)
            await _manage.change(channel, "retry", {"tag": tags})

        if tags:
            for queue in self._ends:
                _loop.start(wake(queue))  # After a failure, the snoozes end by themselves.


def has_chosen_queues(app: Any) -> bool:
    return app.amqp.queues._consume_from is not None


def is_set(flag: object) -> bool:
    """Celery's flags for a shutdown hold its exit code, which may be 0."""
    return flag is not None and flag is not False
