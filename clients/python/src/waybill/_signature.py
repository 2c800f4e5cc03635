"""The parameters and the result of a job's function."""

import functools
import inspect
import typing
from collections.abc import Callable
from types import SimpleNamespace, UnionType
from typing import Any

import msgspec

from ._codec import Codec, HasModel, dump_plain
from ._wire import Fields

split = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


class Signature:
    """The first parameter is the job. The others are the sender's."""

    def __init__(self, function: Callable[..., Any], name: str) -> None:
        whole, self._name = inspect.signature(function), name
        self._globals = getattr(inspect.unwrap(function), "__globals__", {})
        parameters = list(whole.parameters.values())
        if not (parameters and self._takes_job(parameters[0])):
            raise TypeError(f"{name} needs a first parameter `job: waybill.Job`")
        self._first = parameters[0].name
        self._parameters = {it.name: it for it in parameters[1:]}
        self._signature = whole.replace(parameters=parameters[1:])
        self._positional, self._required = [], set()
        for it in parameters[1:]:
            if it.kind is it.POSITIONAL_OR_KEYWORD:
                self._positional.append(it.name)
            elif it.kind is not it.KEYWORD_ONLY:
                raise TypeError(f"arguments travel by name, so `{it}` must be a named parameter")
            if it.default is it.empty:
                self._required.add(it.name)

    def dump_arguments(self, args: tuple[Any, ...], kwargs: Fields) -> str:
        named = self._bind(args, kwargs)
        try:
            return dump_plain(named)
        except HasModel:
            pass
        texts = {
            name: self.arguments[name].dump(it, keeps_unset=True) for name, it in named.items()
        }
        return msgspec.json.encode({name: msgspec.Raw(it) for name, it in texts.items()}).decode()

    def load_arguments(self, body: str) -> Fields:
        texts = self._bind((), split(body))
        return {name: self.arguments[name].load(text) for name, text in texts.items()}

    # Both are lazy, since an annotation may name a class that is defined further down.
    @functools.cached_property
    def arguments(self) -> dict[str, Codec]:
        return {name: self._codec(name, it.annotation) for name, it in self._parameters.items()}

    @functools.cached_property
    def result(self) -> Codec:
        return self._codec("result", self._signature.return_annotation)

    def _bind(self, args: tuple[Any, ...], kwargs: Fields) -> Fields:
        named = dict(zip(self._positional, args, strict=False), **kwargs)
        has_all = len(named) == len(args) + len(kwargs)
        if not (has_all and self._required <= named.keys() <= self._parameters.keys()):
            try:
                self._signature.bind(*args, **kwargs)  # It is slow, but has Python's usual errors.
            except TypeError as error:
                raise TypeError(
                    f"{error}; {self._name} takes ({', '.join(self._parameters)}), "
                    f"since its first parameter, {self._first}, is the Job"
                ) from None
        return named

    def _takes_job(self, first: inspect.Parameter) -> bool:
        from ._job import Job  # which imports this module

        if first.kind > first.POSITIONAL_OR_KEYWORD:
            return False
        try:
            kind = self._resolve(first.annotation)
            origin = typing.get_origin(kind)
            if origin is typing.Annotated or kind is Any:
                return True
            return issubclass(Job, kind if origin in (None, UnionType, typing.Union) else origin)
        except (NameError, TypeError):
            return True  # Only a type checker can judge it.

    def _codec(self, name: str, annotation: Any) -> Codec:
        try:
            return Codec(name, self._resolve(annotation))
        except Exception as error:
            raise TypeError(
                f"cannot restore `{name}` of {self._name} by its annotation: {error}; "
                "use a simpler type that exists at run time, or Any"
            ) from error

    def _resolve(self, annotation: Any) -> Any:
        if annotation is inspect.Signature.empty:
            return Any
        holder = SimpleNamespace(__annotations__={"it": annotation})
        return typing.get_type_hints(holder, self._globals, include_extras=True)["it"]
