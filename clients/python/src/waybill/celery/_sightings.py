"""The queues in which this process knows tasks to be unfinished.

A task that no queue has may not be sent yet, or be on another broker. Only these can be missed.
"""

import threading
from collections import OrderedDict

TASKS_MAX = 10_000


class Sightings:
    def __init__(self) -> None:
        self._queues, self._lock = OrderedDict[str, str](), threading.Lock()

    def note(self, key: str, queue: str) -> None:
        with self._lock:
            self._queues[key] = queue
            if len(self._queues) > TASKS_MAX:
                self._queues.popitem(last=False)

    def queue_of(self, key: str) -> str | None:
        return self._queues.get(key)

    def forget(self, key: str) -> None:
        with self._lock:
            self._queues.pop(key, None)
