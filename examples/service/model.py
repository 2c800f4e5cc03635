"""Stands for a model that is slow to load."""

import time
from collections.abc import Callable


def load() -> Callable[[int], None]:
    print("model loaded", flush=True)
    return lambda step: time.sleep(0.1)
