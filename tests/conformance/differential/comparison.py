"""Finds the differences between two lists of observations, and their rows in differences.tsv."""

import dataclasses
import json
import pathlib
import re
from collections.abc import Iterator
from typing import Any

TABLE = pathlib.Path(__file__).resolve().parent / "differences.tsv"
ABSENT = object()


@dataclasses.dataclass(frozen=True)
class Difference:
    """`place` is `observation: path.to.field`. `context` is Apache's message there, as JSON."""

    place: str
    apache: str
    waybill: str
    context: str = ""
    hint: str = ""


@dataclasses.dataclass(frozen=True)
class Row:
    """Patterns for an accepted difference, and its reason."""

    place: str
    context: str
    apache: str
    waybill: str
    reason: str

    def accepts(self, found: Difference) -> bool:
        """Values must match whole."""
        values = re.fullmatch(self.apache, found.apache) and re.fullmatch(
            self.waybill, found.waybill
        )
        return bool(
            values and re.search(self.place, found.place) and re.search(self.context, found.context)
        )


def table() -> list[Row]:
    """Returns the accepted differences."""
    return [Row(*line.split("\t")) for line in TABLE.read_text().splitlines()[1:]]


def shown(value: Any) -> str:
    """Returns a value as the table has it. An error is its class and code, without its text."""
    if value is ABSENT:
        return "absent"
    if is_error(value):
        return value["error"]
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)


def is_error(value: Any) -> bool:
    """Whether a call threw."""
    return isinstance(value, dict) and "error" in value


def within(place: str, apache: Any, waybill: Any, context: str = "") -> Iterator[Difference]:
    """Yields each field that differs."""
    if isinstance(apache, list) and isinstance(waybill, list):
        apache, waybill = (dict(enumerate(one)) for one in (apache, waybill))
    if all(isinstance(one, dict) and not is_error(one) for one in (apache, waybill)):
        context = shown(apache) if "bodyCRC" in apache else context
        for key in sorted(apache.keys() | waybill.keys()):
            both = apache.get(key, ABSENT), waybill.get(key, ABSENT)
            yield from within(f"{place}.{key}", *both, context)
    elif shown(apache) != shown(waybill):
        texts = [one["text"].split("\n")[0] for one in (apache, waybill) if is_error(one)]
        yield Difference(place, shown(apache), shown(waybill), context, " / ".join(texts))


def differences(apache: list[Any], waybill: list[Any]) -> Iterator[Difference]:
    """Yields all differences. A scenario that was stuck has one, at any server."""
    for (what, expected), (other, found) in zip(apache, waybill, strict=False):
        if "stuck" in (what, other) or what != other:
            yield Difference("stuck", f"{what}: {shown(expected)}", f"{other}: {shown(found)}")
            return
        yield from within(f"{what}: ", expected, found)
    if len(apache) != len(waybill):
        yield Difference("stuck", shown(apache[-1]), shown(waybill[-1]))
