"""Reads the memory of a container's process that the kernel cannot drop."""

import re
from collections.abc import Callable


def anonymous_bytes(on_node: Callable[..., str], container_id: str) -> int:
    """Returns RssAnon. `on_node` runs a command in the node's namespaces and returns its output."""
    tasks = [line.split() for line in on_node("ctr", "-n", "k8s.io", "tasks", "list").splitlines()]
    name = container_id.rpartition("/")[2]
    (pid,) = [task[1] for task in tasks if task[0] == name]
    (kib,) = re.findall(r"RssAnon:\s+(\d+) kB", on_node("cat", f"/proc/{pid}/status"))
    return int(kib) * 1024
