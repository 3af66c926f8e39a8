"""The arguments of a call as one JSON object, by the names of the function's parameters."""

from __future__ import annotations

import inspect
import json
import typing
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from importlib import import_module
from types import GenericAlias, SimpleNamespace
from typing import Final, cast

from restate_node.tasks.records import Json
from restate_node.tasks.values import ARGUMENTS_BYTES_MAX, Converter, MismatchError, converter

_REST: Final = inspect.Parameter.VAR_POSITIONAL
_NAMED_REST: Final = inspect.Parameter.VAR_KEYWORD
_RESULT: Final = "return"
"""No parameter can have this name."""


def signature_of(function: Callable[..., object]) -> inspect.Signature:
    """`inspect.signature`. From Python 3.14 on, an annotation may name what is not defined yet."""
    try:
        return inspect.signature(function)
    except NameError:
        as_text = {"annotation_format": import_module("annotationlib").Format.STRING}
        return inspect.signature(function, **as_text)


class Signature:
    """Converts the arguments and the result of one function."""

    def __init__(self, function: Callable[..., object], name: str) -> None:
        self._function = function
        self._name = name
        self._signature = signature_of(function)
        self._parameters = self._signature.parameters
        rests = (one.name for one in self._parameters.values() if one.kind is _NAMED_REST)
        self._named_rest = next(rests, "")

    def encode(self, args: Sequence[object], kwargs: Mapping[str, object]) -> str:
        """Raises TypeError if the arguments do not fit, and ValueError if they are too large."""
        given = self._bind(args, kwargs).arguments
        rest: dict[str, object] = given.pop(self._named_rest, {})
        if twice := rest.keys() & (self._parameters.keys() - {self._named_rest}):
            raise TypeError(f"{self._name}(): a keyword has the name of {twice.pop()!r}: rename it")
        named = self._converted(given | rest, self._encoders)
        if len(text := json.dumps(named)) > ARGUMENTS_BYTES_MAX:
            largest = max(named, key=lambda name: len(json.dumps(named[name])))
            raise ValueError(
                f"{self._name}(): the argument {largest} is too large, since all may have "
                f"{ARGUMENTS_BYTES_MAX >> 20} MiB: store it elsewhere, and pass its id"
            )
        return text

    def decode(self, text: str) -> tuple[list[object], dict[str, object]]:
        """The positional and the keyword arguments. Raises TypeError if they do not fit."""
        try:
            given: dict[str, object] = {**json.loads(text or "{}")}
        except (TypeError, ValueError):
            raise TypeError(f"{self._name}() takes a JSON object with its arguments") from None
        kwargs = self._converted(given, self._decoders)
        args: list[object] = []
        for name, parameter in self._parameters.items():
            if parameter.kind is _REST:
                args += cast("list[object]", kwargs.pop(name, []))
            elif parameter.kind < _REST and name in kwargs:
                args.append(kwargs.pop(name))
            elif parameter.kind is not parameter.POSITIONAL_ONLY:
                break
            elif parameter.default is not parameter.empty:
                args.append(parameter.default)
        self._bind(args, kwargs)
        return args, kwargs

    def encode_result(self, result: object) -> str:
        """Raises TypeError if the result does not fit."""
        return json.dumps(self._convert("the result", self._encoders[_RESULT], result))

    def decode_result(self, given: Json) -> object:
        """Raises TypeError if the result does not fit."""
        return self._convert("the result", self._decoders[_RESULT], given)

    def _bind(self, args: Sequence[object], kwargs: Mapping[str, object]) -> inspect.BoundArguments:
        try:
            return self._signature.bind(*args, **kwargs)
        except TypeError as error:
            raise TypeError(f"{self._name}(): {error}") from None

    def _converted(
        self, arguments: Mapping[str, object], converters: Mapping[str, Converter]
    ) -> dict[str, object]:
        converted = dict(arguments)
        for name, value in arguments.items():
            parameter = self._parameters.get(name)
            if not (value is None and parameter is not None and parameter.default is None):
                convert = converters[name if parameter else self._named_rest]
                converted[name] = self._convert(f"the argument {name}", convert, value)
        return converted

    def _convert(self, what: str, convert: Converter, value: object) -> object:
        try:
            return convert(value)
        except MismatchError as error:
            raise TypeError(f"{self._name}(): {what}{error}") from None

    @cached_property
    def _encoders(self) -> dict[str, Converter]:
        return {name: converter(hint, encodes=True) for name, hint in self._hints.items()}

    @cached_property
    def _decoders(self) -> dict[str, Converter]:
        return {name: converter(hint, encodes=False) for name, hint in self._hints.items()}

    @cached_property
    def _hints(self) -> dict[str, object]:
        """Resolved at the first use, when the module has defined all its classes."""
        names = getattr(inspect.unwrap(self._function), "__globals__", {})
        hints = {"": object, _RESULT: _resolved(self._signature.return_annotation, names)}
        for name, parameter in self._parameters.items():
            hint = _resolved(parameter.annotation, names)
            hints[name] = GenericAlias(list, hint) if parameter.kind is _REST else hint
        return hints


def _resolved(hint: object, names: dict[str, object]) -> object:
    """A name that only a type checker imports counts as no annotation."""
    with suppress(NameError, AttributeError, TypeError):
        if hint is not inspect.Parameter.empty:
            return typing.get_type_hints(SimpleNamespace(__annotations__={"": hint}), names)[""]
    return object
