"""The parameters and the result of a job's function."""

import annotationlib
import functools
import inspect
import re
import typing
from collections.abc import Callable
from types import SimpleNamespace, UnionType
from typing import Any

import msgspec

from ._changes import dropped_fields
from ._codec import Codec, Mismatch, dumps
from ._wire import Fields

# The types that need none of the checks of a codec.
EXACT = frozenset({str, int, bool, type(None)})
# The errors of msgspec and pydantic for a class that forbids further fields.
FORBIDDEN_FIELD = re.compile(r"contains unknown field `(.+?)`|(.+)\n.*\[type=extra_forbidden")

encode = msgspec.json.Encoder().encode
split = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


class UnknownArgument(TypeError):
    """A job has an argument, or a field in one, that this version of its function lacks."""

    def __init__(self, name: str) -> None:
        super().__init__(f"unknown argument {name!r}")
        self.name = name


class Signature:
    """The first parameter is the job, of the class `job_type`. The others are the sender's."""

    def __init__(self, function: Callable[..., Any], name: str, job_type: type) -> None:
        whole, self.name = signature_of(function), name
        inner = inspect.unwrap(function)
        self._globals = getattr(inner, "__globals__", {})
        parameters = list(whole.parameters.values())
        if not (parameters and self._takes_job(parameters[0], job_type)):
            raise TypeError(f"{name} needs a first parameter `job: waybill.Job`")
        self._first = parameters[0].name
        self._signature = whole.replace(parameters=parameters[1:])
        self._parameters: dict[str, inspect.Parameter] = {}
        self._rest: inspect.Parameter | None = None
        self._positional, self._required = [], set()
        for parameter in parameters[1:]:
            if parameter.kind is parameter.VAR_KEYWORD:
                self._rest = parameter
                continue
            if parameter.kind is parameter.POSITIONAL_OR_KEYWORD:
                self._positional.append(parameter.name)
            elif parameter.kind is not parameter.KEYWORD_ONLY:
                raise TypeError(
                    f"arguments travel by name, so `{parameter}` must be a named parameter"
                )
            self._parameters[parameter.name] = parameter
            if parameter.default is parameter.empty:
                self._required.add(parameter.name)
        # It is filled late, since an annotation may name a class that is defined further down.
        self._codecs: dict[str, Codec] = {}
        self._exact_types: dict[str, frozenset[type]] = {}
        self._unusable: set[str] = set()

    def check(self) -> None:
        """Raises `TypeError` for an annotation by which no value can be restored."""
        for name in self._signature.parameters:
            self._codec(name)
        _ = self.result

    @functools.cached_property
    def result(self) -> Codec:
        return self._create_codec("result", self._signature.return_annotation)

    def dump_arguments(self, args: tuple[Any, ...], kwargs: Fields) -> str:
        named = self._bind(args, kwargs)
        for name, value in named.items():
            if type(value) not in self._exact_types.get(name, ()):
                break
        else:
            return encode(named).decode()
        texts = {name: self._dump_argument(name, value) for name, value in named.items()}
        return encode(texts).decode()

    def load_arguments(self, body: str) -> Fields:
        """Raises `UnknownArgument`, or another error for an invalid one."""
        texts = split(body)
        if not self._required <= texts.keys() <= self._parameters.keys():
            for name in texts:
                if name not in self._parameters and (not self._rest or name == self._first):
                    raise UnknownArgument(name)
            self._bind((), texts)
        return {name: self._load_argument(name, text) for name, text in texts.items()}

    def load_earlier_arguments(self, body: str) -> Fields:
        """Restores a call that another version of the function may have got."""
        return {
            name: self._codec(name).load(text)
            if name in self._parameters or self._rest
            else msgspec.json.decode(text)
            for name, text in split(body).items()
        }

    def dump_result(self, value: object) -> str:
        """Raises `ValueError` or `TypeError` for a result that would not arrive as it is."""
        codec = self.result
        if type(value) in EXACT and type(value) in codec.safe_types:
            return encode(value).decode()
        # The annotation None says that no caller reads the result.
        return dumps(value) if codec.annotation is type(None) else codec.dump(value)

    def _dump_argument(self, name: str, value: object) -> msgspec.Raw:
        codec = self._codecs.get(name) or self._senders_codec(name)
        try:
            return msgspec.Raw(codec.dump(value, keeps_unset=True) if codec else dumps(value))
        except Mismatch as error:
            raise ValueError(f"invalid arguments for {self.name}: {error}") from None

    def _load_argument(self, name: str, text: msgspec.Raw) -> Any:
        codec = self._codecs.get(name) or self._codec(name)
        try:
            value = codec.load(text)
        except ValueError as error:
            if found := FORBIDDEN_FIELD.search(str(error)):
                raise UnknownArgument(f"{name}: {(found[1] or found[2])[:100]}") from None
            raise
        if codec.has_fields:
            for field in dropped_fields(msgspec.json.decode(text), value):
                raise UnknownArgument(f"{name}: {field[:100]}")
        return value

    def _bind(self, args: tuple[Any, ...], kwargs: Fields) -> Fields:
        named = dict(zip(self._positional, args, strict=False), **kwargs)
        has_all = len(named) == len(args) + len(kwargs)
        if not (has_all and self._required <= named.keys() <= self._parameters.keys()):
            try:
                self._signature.bind(*args, **kwargs)  # It is slow, but has Python's usual errors.
                if self._first in kwargs:
                    raise TypeError(f"multiple values for argument {self._first!r}")
            except TypeError as error:
                raise TypeError(
                    f"{error}; {self.name} takes ({', '.join(self._parameters)}), "
                    f"since its first parameter, {self._first}, is the Job"
                ) from None
        return named

    def _takes_job(self, first: inspect.Parameter, job_type: type) -> bool:
        if first.kind > first.POSITIONAL_OR_KEYWORD:
            return False
        try:
            kind = self._resolve(first.annotation)
            origin = typing.get_origin(kind)
            if origin is typing.Annotated or kind is Any:
                return True
            return issubclass(job_type, kind if origin in (None, UnionType) else origin)
        except NameError, TypeError:
            return True  # Only a type checker can judge it.

    def _senders_codec(self, name: str) -> Codec | None:
        """A sender may lack the classes that an annotation names, and then checks nothing."""
        if name in self._unusable:
            return None
        try:
            return self._codec(name)
        except TypeError:
            if name in self._parameters:
                self._unusable.add(name)
            return None

    def _codec(self, name: str) -> Codec:
        """Returns the codec of an argument, which may be one of `**kwargs`."""
        parameter = self._parameters.get(name) or self._rest
        assert parameter
        if not (codec := self._codecs.get(parameter.name)):
            codec = self._create_codec(parameter.name, parameter.annotation)
            self._codecs[parameter.name] = codec
            self._exact_types[parameter.name] = codec.safe_types & EXACT
        return codec

    def _create_codec(self, name: str, annotation: Any) -> Codec:
        try:
            return Codec(name, self._resolve(annotation))
        except Exception as error:
            raise TypeError(
                f"cannot restore `{name}` of {self.name} by its annotation: {error}; "
                "use a simpler type that exists at run time, or Any"
            ) from error

    def _resolve(self, annotation: Any) -> Any:
        if annotation is inspect.Signature.empty:
            return Any
        holder = SimpleNamespace(__annotations__={"value": annotation})
        kind = typing.get_type_hints(holder, self._globals, include_extras=True)["value"]
        return Any if typing.get_origin(kind) is typing.Unpack else kind


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    # An annotation may name a class that is defined further down.
    return inspect.signature(function, annotation_format=annotationlib.Format.FORWARDREF)
