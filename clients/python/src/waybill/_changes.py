"""Finds what a value loses on its way through JSON."""

import dataclasses
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from . import _models

SCALARS: frozenset[type] = frozenset({str, int, float, bool, type(None)})


def is_record(value: Any) -> bool:
    is_struct = isinstance(value, msgspec.Struct) or hasattr(value, "__attrs_attrs__")
    return is_struct or dataclasses.is_dataclass(value) or _models.is_model(value)


def first_change(sent: Any, arrived: Any, path: str, has_fields: bool = False) -> str | None:
    """Describes the first part of `sent` that differs in `arrived`. `path` names the value.

    With `has_fields`, it compares every part, since a class's own equality may leave some out.
    """
    has_parts = has_fields and type(sent) not in SCALARS and _models.parts(sent)
    if not has_parts and is_equal(sent, arrived):
        return None
    if kind_of(sent) is not kind_of(arrived):
        return f"{path}: {type(sent).__name__} would arrive as {type(arrived).__name__}"
    ours, theirs = parts_of(sent), parts_of(arrived)
    for key, value in ours.items():
        if key not in theirs:
            return f"{path} would arrive without the key {key!r}"
        if change := first_change(value, theirs[key], f"{path}.{key}", has_fields):
            return change
    # In the hour that a clock repeats, a local time equals no time with a fixed offset.
    is_same = len(ours) == len(theirs) if ours else str(sent) == str(arrived)
    return None if is_same else f"{path} would arrive with another value"


def is_equal(sent: Any, arrived: Any) -> bool:
    try:
        return bool(sent == arrived)
    except ValueError, RuntimeError:
        return False  # The comparison of two arrays or tensors has no truth value.


def kind_of(value: Any) -> type:
    """`Box` and `Box[int]` are one kind, and so are `dict` and its subclasses."""
    if _models.is_model(value):
        return value.__pydantic_generic_metadata__["origin"] or type(value)
    return dict if isinstance(value, dict) else type(value)


def parts_of(value: Any) -> Mapping[Any, Any]:
    """An object of a model's own type need not define equality, and then its attributes count."""
    kind: Any = type(value)
    has_equality = kind.__eq__ is not object.__eq__
    return _models.parts(value) or ({} if has_equality else getattr(value, "__dict__", {}))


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
    if not is_record(value):
        return None
    # A dataclass of pydantic's with aliases has other names in JSON.
    own = getattr(value, "__pydantic_fields__", {}).values()
    return None if any(field.validation_alias for field in own) else _models.parts(value)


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
