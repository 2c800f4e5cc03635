"""Arguments, results and checkpoints as JSON."""

import functools
import inspect
import typing
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import msgspec

from ._wire import Fields

ENVELOPE = "$waybill"
CHECKPOINT_BYTES = 8 << 10


def dump_model(value: Any) -> Any:
    if hasattr(value, "model_dump"):
        return value.model_dump(mode="json", by_alias=True, round_trip=True)
    raise TypeError(f"{type(value).__name__} is not JSON; use plain data, a dataclass or a model")


def load_model(kind: Any, value: Any) -> Any:
    if hasattr(kind, "model_validate_json"):
        # From JSON, also a strict model takes a text for a date.
        return kind.model_validate_json(msgspec.json.encode(value))
    return value  # msgspec rejects it unless it has that type.


encoder = msgspec.json.Encoder(enc_hook=dump_model)


def dumps(value: object) -> str:
    return encoder.encode(value).decode()


def as_json(text: str | None) -> str:
    """Reads a text of any worker, which need not be JSON."""
    try:
        msgspec.json.decode(text := text or "null", type=msgspec.Raw)
    except (msgspec.DecodeError, RecursionError):
        return dumps(text)
    return text


class Checkpoint:
    """The job's own `value` as JSON, and the library's `state`."""

    def __init__(self, text: str | None = None) -> None:
        self.value = as_json(text) if text else "null"
        self.state: Fields = {}
        if self._is_envelope():
            envelope = self.load()
            if isinstance(envelope[ENVELOPE], dict):
                self.value, self.state = dumps(envelope.get("value")), envelope[ENVELOPE]

    def load(self) -> Any:
        return msgspec.json.decode(self.value)

    def text(self) -> str:
        if self.state or self._is_envelope():
            return dumps({ENVELOPE: self.state, "value": msgspec.Raw(self.value)})
        return self.value

    def set(self, value: object) -> None:
        previous, self.value = self.value, dumps(value)
        if (size := len(self.text().encode())) > CHECKPOINT_BYTES:
            self.value = previous
            raise ValueError(
                f"the checkpoint has {size} bytes, over {CHECKPOINT_BYTES}; "
                "store the data elsewhere, and save its address"
            )

    def _is_envelope(self) -> bool:
        return ENVELOPE in self.value and isinstance(it := self.load(), dict) and ENVELOPE in it


class Signature:
    """The parameters of a function after its first, and its result."""

    def __init__(self, function: Callable[..., Any]) -> None:
        whole = inspect.signature(function)
        parameters = list(whole.parameters.values())
        if not parameters or parameters[0].kind > inspect.Parameter.POSITIONAL_OR_KEYWORD:
            raise TypeError("a job's function needs a first parameter `job: waybill.Job`")
        self._parameters = {it.name: it for it in parameters[1:]}
        self._signature = whole.replace(parameters=parameters[1:])
        self._globals = getattr(inspect.unwrap(function), "__globals__", {})
        self._positional, self._required = [], set()
        for name, it in self._parameters.items():
            if it.kind is it.POSITIONAL_OR_KEYWORD:
                self._positional.append(name)
            elif it.kind is not it.KEYWORD_ONLY:
                raise TypeError(f"arguments travel by name, so `{it}` must be a named parameter")
            if it.default is it.empty:
                self._required.add(name)

    def bind(self, args: tuple[Any, ...], kwargs: Fields) -> Fields:
        named = dict(zip(self._positional, args, strict=False), **kwargs)
        has_all = len(named) == len(args) + len(kwargs)
        if not (has_all and self._required <= named.keys() <= self._parameters.keys()):
            self._signature.bind(*args, **kwargs)  # It is slow, but has Python's usual errors.
        return named

    def load_arguments(self, body: str) -> Fields:
        fields = msgspec.structs.asdict(self.arguments.decode(body))
        return {name: value for name, value in fields.items() if value is not msgspec.UNSET}

    # Both are lazy, since an annotation may name a class that is defined further down.
    @functools.cached_property
    def arguments(self) -> msgspec.json.Decoder[Any]:
        fields = []
        for name, it in self._parameters.items():
            default = msgspec.NODEFAULT if name in self._required else msgspec.UNSET
            fields.append((name, self._resolve(it.annotation), default))
        kind = msgspec.defstruct("Arguments", fields, kw_only=True, forbid_unknown_fields=True)
        return msgspec.json.Decoder(kind, dec_hook=load_model)

    @functools.cached_property
    def result(self) -> msgspec.json.Decoder[Any]:
        kind = self._resolve(self._signature.return_annotation)
        return msgspec.json.Decoder(kind, dec_hook=load_model)

    def _resolve(self, annotation: Any) -> Any:
        if annotation is inspect.Signature.empty:
            return Any
        holder = SimpleNamespace(__annotations__={"it": annotation})
        return typing.get_type_hints(holder, self._globals, include_extras=True)["it"]
