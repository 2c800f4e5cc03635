"""Gives the sets in a call one order, since a join compares calls from different processes."""

from collections.abc import Mapping
from typing import Any

from msgspec.json import decode, encode

from ._changes import fields_of
from ._wire import Fields


def sort_sets(body: str, arguments: Fields) -> str:
    """Returns the JSON of the arguments, in which the list of each set is sorted."""
    if "[" not in body:
        return body
    data = decode(body)
    ordered = in_order(arguments, data)
    return body if ordered == data else encode(ordered).decode()


def in_order(value: Any, data: Any) -> Any:
    """`data` is the value as JSON has it."""
    if isinstance(data, list) and isinstance(value, set | frozenset | list | tuple):
        if len(data) != len(value):  # A model's own serializer may write anything.
            return data
        items = list(map(in_order, value, data, strict=True))
        return sorted(items, key=encode) if isinstance(value, set | frozenset) else items
    if not isinstance(data, dict):
        return data
    if not isinstance(value, Mapping):
        # A field may have another name in JSON.
        fields = fields_of(data, value) or {name: getattr(value, name, None) for name in data}
        return {name: in_order(fields.get(name), part) for name, part in data.items()}
    if len(data) != len(value):
        return data
    pairs = zip(value.values(), data.items(), strict=True)
    return {name: in_order(own, part) for own, (name, part) in pairs}
