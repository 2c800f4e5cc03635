"""Arguments, results and checkpoints as JSON."""

import functools
import itertools
import json
import numbers
import types
import typing
from collections.abc import Callable
from pathlib import PurePath
from typing import Any, NoReturn

import msgspec

from . import _models
from ._changes import SCALARS, first_change
from ._unions import Loaders
from ._wire import Fields

ENVELOPE = "$waybill"
CHECKPOINT_BYTES = 8 << 10

check_finite = json.JSONEncoder(allow_nan=False).encode


class HasModel(Exception):
    """A value needs the slower path that checks models."""


class Mismatch(ValueError):
    """A value has another type than its annotation, or would not arrive as it is."""


def refuse_model(_model: Any) -> NoReturn:
    raise HasModel


def dumper(dump_model: Callable[[Any], Any]) -> Callable[[object], str]:
    def simplify(value: Any) -> Any:
        if isinstance(value, str):
            return str.__str__(value)  # A subclass's own method may return the subclass.
        if isinstance(value, numbers.Integral):
            return int(value)
        if isinstance(value, numbers.Real) and not isinstance(value, numbers.Rational):
            return float(value)
        if isinstance(value, PurePath):
            return str(value)
        if _models.is_pydantic(type(value)):
            return dump_model(value)
        name = type(value).__name__
        raise TypeError(f"{name} is not JSON; use plain data, a dataclass or a model")

    encode = msgspec.json.Encoder(enc_hook=simplify).encode

    def dump(value: object) -> str:
        if "null" in (text := encode(value).decode()):  # msgspec also writes that for NaN.
            data = msgspec.to_builtins(value, enc_hook=simplify)
            try:
                check_finite(data)
            except ValueError:
                raise ValueError("NaN and infinity are not JSON; use None or a text") from None
        return text

    return dump


dumps, dump_plain = dumper(_models.dump), dumper(refuse_model)


def restore(kind: Any, value: Any) -> Any:
    if _models.is_pydantic(kind):
        return loader_of_class(kind)(msgspec.json.encode(value))
    if isinstance(kind, type) and issubclass(kind, PurePath):
        return kind(value)
    return value  # msgspec rejects it unless it has that type.


loader_of_class = functools.lru_cache(_models.loader)


class Codec:
    """Writes and restores one parameter or result by its annotation."""

    def __init__(self, name: str, annotation: Any) -> None:
        self.name, self.annotation = name, annotation
        self.uses_pydantic = _models.needs_pydantic(annotation)
        # The types whose values arrive unchanged, and so need no check.
        self.safe_types = safe_types(annotation)
        self.has_fields = may_have_fields(annotation)
        if self.uses_pydantic:
            self._load = _models.loader(annotation)
            return
        try:
            self._load = msgspec.json.Decoder(annotation, dec_hook=restore).decode
        except TypeError:
            self._load = Loaders(restore).of(annotation)

    def load(self, text: bytes | msgspec.Raw) -> Any:
        try:
            return self._load(text)
        except (ValueError, msgspec.DecodeError) as error:
            # msgspec gives a cause to the errors of the application's code, such as __post_init__.
            kind = Mismatch if error.__cause__ is None else ValueError
            raise kind(f"{self.name}: {error}") from error

    def dump(self, value: object, keeps_unset: bool = False) -> str:
        """Returns the JSON from which `load` restores this value, or raises `ValueError`."""
        try:
            text = dump_plain(value)
        except HasModel:
            return self._dump_models(value, keeps_unset)
        if type(value) not in self.safe_types:
            self._check_arrival(value, text.encode())
        return text

    def _check_arrival(self, value: object, text: bytes) -> None:
        if self.uses_pydantic and not first_change(value, msgspec.json.decode(text), self.name):
            return  # Plain data is for the receiver's validators, which may need its files.
        try:
            arrived = self.load(text)
        except Mismatch:
            raise
        except Exception:
            return  # The application's own code has objected, and may judge otherwise in a worker.
        if change := first_change(value, arrived, self.name, self.has_fields):
            raise Mismatch(f"{change}; annotate its exact type, or convert it")

    def _dump_models(self, value: object, keeps_unset: bool) -> str:
        """A model can write what it does not read, so this finds a form that arrives unchanged."""
        for omits, by_alias in itertools.product([True] * keeps_unset + [False], [True, False]):
            form = functools.partial(_models.dump, by_alias=by_alias, omits_unset=omits)
            text = dumper(form)(value)
            try:
                problem = first_change(value, self.load(text.encode()), self.name, has_fields=True)
            except ValueError as error:
                problem = str(error)
            if not problem:
                return text
        raise Mismatch(
            f"{problem}; a model needs its exact annotation and must read its own JSON, so check "
            "its aliases, validators, serializers and excluded fields, and give a union a "
            "discriminator"
        )


def dump_untyped(value: object, name: str) -> str:
    """Returns the JSON of a value that is read without an annotation, or raises `ValueError`."""
    text = dumps(value)
    if change := first_change(value, msgspec.json.decode(text), name):
        raise Mismatch(f"{change}; use only lists, dicts with str keys, str, numbers and None")
    return text


def safe_types(annotation: Any) -> frozenset[type]:
    if annotation is Any:
        return SCALARS
    is_union = typing.get_origin(annotation) is types.UnionType
    members = typing.get_args(annotation) if is_union else [annotation]
    scalars = frozenset(kind for kind in SCALARS if kind in members)
    # Beside other types, a str could arrive as a Path.
    return scalars if len(scalars) == len(members) else scalars & {type(None)}


def may_have_fields(annotation: Any) -> bool:
    """Returns False for the common types that cannot drop a field."""
    if parts := typing.get_args(annotation):
        origin = typing.get_origin(annotation)
        is_plain = origin in (list, dict, set, tuple, types.UnionType)
        return not is_plain or any(map(may_have_fields, parts))
    return annotation not in (Any, ..., bytes, list, dict, *SCALARS)


def as_json(text: str | None) -> str:
    """Reads a text of any worker, which need not be JSON."""
    try:
        msgspec.json.decode(text := text or "null", type=msgspec.Raw)
    except msgspec.DecodeError, RecursionError:
        return dumps(text)
    return text


class Checkpoint:
    """The job's own `value` as JSON, and the library's `state`."""

    def __init__(self, text: str | None = None) -> None:
        self.value = as_json(text) if text else "null"
        self.state: Fields = {}
        if text and self._is_envelope():
            envelope = self.load()
            if isinstance(envelope[ENVELOPE], dict):
                self.value, self.state = dumps(envelope.get("value")), envelope[ENVELOPE]

    def load(self) -> Any:
        return msgspec.json.decode(self.value)

    def text(self) -> str:
        if self.state or self._is_envelope():
            envelope = {ENVELOPE: self.state, "value": msgspec.Raw(self.value)}
            return msgspec.json.encode(envelope).decode()
        return self.value

    def set(self, value: object) -> None:
        previous, self.value = self.value, dump_untyped(value, "checkpoint")
        if (size := len(self.text().encode())) > CHECKPOINT_BYTES:
            self.value = previous
            raise ValueError(
                f"the checkpoint has {size} bytes, over {CHECKPOINT_BYTES}; "
                "store the data elsewhere, and save its address"
            )

    def _is_envelope(self) -> bool:
        return ENVELOPE in self.value and isinstance(it := self.load(), dict) and ENVELOPE in it
