"""Finds what a value loses on its way through JSON."""

import dataclasses
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

import msgspec

from . import _models

SCALARS: frozenset[type] = frozenset({str, int, float, bool, type(None)})


class Change(NamedTuple):
    """A part of a value, and what arrives in its place."""

    sent: Any
    arrived: Any

    def is_grave(self) -> bool:
        """Returns whether the content changes, rather than only its type."""
        has_bytes = any(isinstance(value, bytes | bytearray) for value in self)
        return has_bytes or is_record(self.sent) or is_record(self.arrived)

    def __str__(self) -> str:
        sent, arrived = type(self.sent).__name__, type(self.arrived).__name__
        return f"{sent} arrives as {'another ' * (sent == arrived)}{arrived}"


def is_record(value: Any) -> bool:
    is_struct = isinstance(value, msgspec.Struct)
    return is_struct or dataclasses.is_dataclass(value) or _models.is_model(value)


def first_change(sent: Any, arrived: Any) -> Change | None:
    if (sent == arrived) is True:
        return None
    is_container = isinstance(sent, list | tuple | Mapping) or is_record(sent)
    if type(sent) is type(arrived) and is_container:
        # A dataclass need not define equality.
        ours, theirs = _models.parts(sent), _models.parts(arrived)
        for (key, value), (other_key, other) in zip(ours.items(), theirs.items(), strict=False):
            if key not in theirs:
                return Change(key, other_key) if other_key not in ours else None
            if change := first_change(value, theirs[key] if key != other_key else other):
                return change
        return None
    return Change(sent, arrived)


def dropped_fields(data: Any, value: Any) -> Iterator[str]:
    """Yields the names in plain `data` for which the restored `value` has no field."""
    if isinstance(data, list) and isinstance(value, list | tuple):
        for item, restored in zip(data, value, strict=False):
            if type(item) not in SCALARS:
                yield from dropped_fields(item, restored)
    elif isinstance(data, dict) and (fields := fields_of(data, value)) is not None:
        for name, item in data.items():
            if name not in fields:
                if not asks_to_ignore(value):
                    yield f"{type(value).__name__}.{name}" if is_record(value) else name
            elif type(item) not in SCALARS:
                yield from dropped_fields(item, fields[name])


def fields_of(data: dict[str, Any], value: Any) -> Mapping[str, Any] | None:
    """Returns a value's fields by their names in JSON, or None if these are unknown."""
    if isinstance(value, dict):
        # A mapping keeps all its keys, though perhaps as numbers. A TypedDict drops some.
        return dict(zip(data, value.values(), strict=True)) if is_rekeyed(data, value) else value
    if isinstance(value, msgspec.Struct):
        names = value.__struct_encode_fields__
        fields = dict(zip(names, msgspec.structs.astuple(value), strict=True))
        return fields | {value.__struct_config__.tag_field or "": None}
    if _models.is_model(value):
        return fields_of_model(value)
    if dataclasses.is_dataclass(value) and not _models.is_pydantic(type(value)):
        return _models.parts(value)
    return None


def is_rekeyed(data: dict[str, Any], value: dict[Any, Any]) -> bool:
    return len(data) == len(value) and data.keys() != value.keys()


def fields_of_model(model: Any) -> Mapping[str, Any] | None:
    kind = type(model)
    validators = kind.__pydantic_decorators__.model_validators.values()
    if kind.__pydantic_root_model__ or any(check.info.mode != "after" for check in validators):
        return None  # The model reads its JSON in a way of its own.
    fields = dict(_models.parts(model)) | dict.fromkeys(kind.model_computed_fields)
    for name, field in kind.model_fields.items():
        if not isinstance(field.validation_alias, str | None):
            return None
        for alias in (field.alias, field.validation_alias, field.serialization_alias):
            if alias:
                fields[alias] = fields.get(name)
    return fields


def asks_to_ignore(value: Any) -> bool:
    return _models.is_model(value) and value.model_config.get("extra") == "ignore"
