"""Names tasks, and finds them. A job can cause only the import of a module of an installed app."""

from __future__ import annotations

import hashlib
import importlib
import re
import sys
from types import ModuleType
from typing import Any

from django.apps import apps
from django.tasks import Task
from django.utils.module_loading import autodiscover_modules

# The key of a job's metadata that has its task's path, if the tag has only the end of it.
PATH = "django-task"
SHORTENED = re.compile(r"[0-9a-f]{12}:[\w.]+")

known: dict[str, Task[..., Any]] = {}


def tag_of(task: Task[..., Any]) -> str:
    """Returns the task's path, or its end with a hash if the path is no valid tag."""
    path = task.module_path
    if len(path) <= 64 and path.isascii():
        return path
    end = re.sub(r"[^\w.]", "_", path[-51:], flags=re.ASCII)
    return f"{hashlib.sha256(path.encode()).hexdigest()[:12]}:{end}"


def discover() -> None:
    """Imports the module `tasks` of each app, and notes all loaded tasks."""
    autodiscover_modules("tasks")
    for module in list(sys.modules.values()):
        note_tasks(module)


def note_tasks(module: object) -> None:
    # `isinstance` would evaluate lazy modules and objects.
    if type(module) is ModuleType:
        for value in list(vars(module).values()):
            if issubclass(type(value), Task):
                known.setdefault(tag_of(value), value)


def may_exist(tag: str) -> bool:
    return tag in known or is_in_app(tag.rpartition(".")[0]) or bool(SHORTENED.fullmatch(tag))


def is_in_app(module: str) -> bool:
    parts = module.split(".")
    # Importing `__main__` runs a program.
    is_name = all(part.isidentifier() and part != "__main__" for part in parts)
    return is_name and any(
        f"{module}.".startswith(f"{app.name}.") for app in apps.get_app_configs()
    )


def find(tag: str, metadata: dict[str, str]) -> Task[..., Any] | None:
    """Raises the error of a module that exists, and cannot be imported."""
    module = metadata.get(PATH, tag).rpartition(".")[0]
    if tag not in known and is_in_app(module):
        try:
            note_tasks(importlib.import_module(module))
        except ModuleNotFoundError as error:
            if not f"{module}.".startswith(f"{error.name}."):
                raise
    return known.get(tag)
