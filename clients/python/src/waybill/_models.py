"""What the library knows of pydantic, which it imports only if the application has."""

import dataclasses
import sys
import typing
from collections import deque
from collections.abc import Callable, Mapping
from typing import Any

import msgspec

MASK = "*" * 10


def is_pydantic(kind: Any) -> bool:
    return hasattr(kind, "__get_pydantic_core_schema__")


def is_model(value: Any) -> bool:
    return hasattr(value, "model_fields_set")


def needs_pydantic(annotation: Any) -> bool:
    """Returns whether an annotation names one of its types or constraints."""
    package = type(annotation).__module__.partition(".")[0]
    if is_pydantic(annotation) or package in ("pydantic", "annotated_types"):
        return "pydantic" in sys.modules
    return any(map(needs_pydantic, typing.get_args(annotation)))


def loader(annotation: Any) -> Callable[[Any], Any]:
    """Returns a function that restores a value from the bytes of its JSON."""
    # Only within another type may a model have settings, and msgspec writes bytes as Base64.
    settings = {"val_json_bytes": "base64", "title": getattr(annotation, "__name__", "the value")}
    adapter = sys.modules["pydantic"].TypeAdapter(tuple[annotation], config=settings)
    return lambda text: adapter.validate_json(b"[%b]" % text)[0]


def dump(value: Any, by_alias: bool = True, omits_unset: bool = False) -> Any:
    if is_model(value):
        omitted = unset(value) if omits_unset else None
        data = value.model_dump(mode="json", by_alias=by_alias, round_trip=True, exclude=omitted)
    else:
        data = sys.modules["pydantic"].TypeAdapter(type(value)).dump_python(value, mode="json")
    if MASK in repr(data) and has_secret(value):
        raise ValueError(
            f"a secret in {type(value).__name__} would arrive as stars; "
            "let the worker look it up, or use a str, which the server stores as plain text"
        )
    return data


def parts(value: Any) -> Mapping[Any, Any]:
    """Returns the fields or items of a value, by name or index."""
    if is_model(value):
        fields = {name: it for name, it in vars(value).items() if name in type(value).model_fields}
        return fields | dict(value.model_extra or {})
    if dataclasses.is_dataclass(value):
        return {it.name: getattr(value, it.name) for it in dataclasses.fields(value)}
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.asdict(value)
    if attributes := getattr(value, "__attrs_attrs__", None):
        return {it.name: getattr(value, it.name) for it in attributes}
    if isinstance(value, list | tuple | deque):
        return dict(enumerate(value))
    return value if isinstance(value, Mapping) else {}


def has_secret(value: Any) -> bool:
    inner = value if isinstance(value, set | frozenset) else parts(value).values()
    return hasattr(value, "get_secret_value") or any(map(has_secret, inner))


def unset(value: Any) -> Any:
    """Returns an `exclude` for the fields that the receiver fills in with the same values."""
    if getattr(value, "__pydantic_root_model__", False):
        return unset(value.root)
    found = {key: is_default(value, key, it) or unset(it) for key, it in parts(value).items()}
    return {key: it for key, it in found.items() if it}


def is_default(model: Any, name: Any, value: Any) -> bool:
    if not is_model(model) or name in model.model_fields_set:
        return False
    if not (field := type(model).model_fields.get(name)):
        return False
    if field.default_factory:  # Others, such as a clock, would give the receiver another value.
        return field.default_factory in (list, dict, set) and not value
    is_tag = typing.get_args(field.annotation) == (value,)
    return bool(value == field.default) and not is_tag
