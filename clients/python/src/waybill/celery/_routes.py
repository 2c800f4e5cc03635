"""Exchanges and bindings. A sender routes by its own, and by those that others have shared."""

import contextlib
import functools
import re
import weakref
from collections.abc import Callable, Iterator
from typing import Any

from .._errors import Rejected
from .._wire import Fields
from ._shared import Binding, Shared

BROADCASTS, REPLIES, EVENTS = (
    f"%TRANSIENT%celery-{name}" for name in ("broadcasts", "replies", "events")
)
UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")

apps: weakref.WeakSet[Any] = weakref.WeakSet()


class Routes:
    def __init__(self, serves: Callable[[Any], bool], shared: Shared) -> None:
        self._shared = shared
        self._serves = functools.lru_cache(maxsize=256)(serves)
        self.exchange_types: dict[str, str] = {}
        self._bindings: set[Binding] = set()
        # Of each queue that was declared as a job queue.
        self.arguments: dict[str, Fields] = {}

    def topic_of(self, exchange: str) -> str | None:
        """Returns the transient topic of an exchange whose messages are not jobs."""
        if exchange.startswith("reply.") and exchange.endswith(".pidbox"):
            return REPLIES
        if exchange == "celeryev" or any(exchange == it.conf.event_exchange for it in self._apps()):
            return EVENTS
        is_broadcast = exchange.endswith(".pidbox") or self._type_of(exchange) == "fanout"
        return BROADCASTS if is_broadcast else None

    def is_reply_queue(self, queue: str) -> bool:
        """The sender of a reply knows only the name, which its receiver has generated."""
        return queue not in self.arguments and bool(UUID.search(queue))

    def bind(self, exchange: str, key: str, queue: str) -> None:
        is_pattern = self._type_of(exchange) == "topic"
        binding = Binding(exchange, key, queue, is_pattern, self._shared.prefix)
        if binding in self._bindings:
            return
        self._bindings.add(binding)
        # Celery binds each queue under its own name, and then sends to it without the exchange.
        if (is_pattern or key != queue) and not self.is_reply_queue(queue):
            self._shared.bind(binding)

    def unbind(self, queue: str, exchange: str | None = None, key: str = "") -> None:
        """Without an exchange, it removes all bindings of the queue."""
        is_temporary = queue.endswith(".pidbox") or self.is_reply_queue(queue)
        try:
            shared = set() if is_temporary else self._shared.bindings()
        except Rejected:
            shared = set()  # Such a process has stored none.
        for binding in self._bindings | shared:
            is_meant = not exchange or (binding.exchange, binding.key) == (exchange, key)
            if binding.queue == queue and is_meant:
                self._bindings.discard(binding)
                if binding in shared:
                    self._shared.unbind(binding)

    def queues(self, exchange: str, key: str, shared: set[Binding]) -> set[str]:
        is_pattern = self._type_of(exchange) == "topic"
        bindings = [*self._bindings, *shared]
        for queue, stated in bindings_of(self._apps(), exchange):
            bindings.append(Binding(exchange, stated.routing_key, queue.name, is_pattern))
        return {
            binding.queue
            for binding in bindings
            if binding.exchange == exchange
            and (matches(binding.key, key) if binding.is_pattern else binding.key == key)
        }

    def arguments_of(self, queue: str) -> Fields:
        if queue in self.arguments:
            return self.arguments[queue]
        for app in self._apps():
            if (known := app.amqp.queues.get(queue)) is not None:
                arguments = dict(known.queue_arguments or {})
                if known.max_priority:
                    arguments["x-max-priority"] = known.max_priority
                if known.message_ttl:
                    arguments["x-message-ttl"] = known.message_ttl * 1000
                return arguments
        return {}

    def _type_of(self, exchange: str) -> str:
        stated = (binding.exchange.type for _, binding in bindings_of(self._apps(), exchange))
        return self.exchange_types.get(exchange) or next(stated, "direct")

    def _apps(self) -> list[Any]:
        """Returns this server's applications. If it has none, any may have opened a connection."""
        configured = [app for app in apps if app.configured]
        return [app for app in configured if self._serves(app)] or configured


def bindings_of(apps: list[Any], exchange: str) -> Iterator[tuple[Any, Any]]:
    """Celery's senders leave it to the workers to declare these."""
    for app in apps:
        for queue in list(app.amqp.queues.values()):
            for binding in queue.bindings or [queue]:
                if binding.exchange is not None and binding.exchange.name == exchange:
                    yield queue, binding


def matches(pattern: str, key: str) -> bool:
    words = {"*": r"\.[^.]*", "#": r"(\..*)?"}
    parts = (words.get(word) or re.escape(f".{word}") for word in pattern.split("."))
    return bool(re.fullmatch("".join(parts), f".{key}"))


def task_queues(app: Any) -> list[str]:
    """Returns the queues that an application configures, routes to, or has sent to."""
    follow_routes(app)
    return [it.name for it in list(app.amqp.queues.values()) if not it.name.startswith("bcast.")]


@functools.lru_cache(maxsize=16)
def follow_routes(app: Any) -> None:
    """Routing a task adds its queue to the application's."""
    for name, task in list(app.tasks.items()):
        options = {key: getattr(task, key, None) for key in ("queue", "exchange", "routing_key")}
        with contextlib.suppress(Exception):  # A router may need the arguments of a real call.
            app.amqp.router.route(options, name, (), {}, task)
