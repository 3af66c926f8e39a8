"""The arguments of a call as one JSON object, by the names of the function's parameters.

A decorator may add arguments, or take some for itself. A call that fits only the decorator has its
positional arguments in a list instead, as pairs: the parameter whose annotation applies, and the
value. It also lists the keywords that are no parameters, so a worker can tell them from parameters
that its release lacks. `save(7, force=True)` is `{"*": [["row", 7]], "**": ["force"], "force": …}`.
"""

from __future__ import annotations

import inspect
import json
import typing
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property, lru_cache
from importlib import import_module
from types import GenericAlias, SimpleNamespace
from typing import Final, cast

from restate_node.tasks.changed_fields import encode_changes, restore_changes
from restate_node.tasks.converters import (
    TAG,
    Converter,
    MismatchError,
    Mode,
    UnsupportedTypeError,
    converter,
    decode_untyped,
)
from restate_node.tasks.job_log import warn_once
from restate_node.tasks.records import EncodedArguments, Json
from restate_node.tasks.signature_digest import signature_digest
from restate_node.tasks.unset_fields import HEADER_BYTES_MAX, encode_unset, restore_unset

ARGUMENTS_BYTES_MAX: Final = 16 * 1024 * 1024
"""The size limit for all arguments of a job. It is half of what a node accepts by default."""

SHAPES_REMEMBERED_MAX: Final = 16
_REST: Final = inspect.Parameter.VAR_POSITIONAL
_NAMED_REST: Final = inspect.Parameter.VAR_KEYWORD
_RESULT: Final = "return"
"""The key of the result among the converters. No parameter can have this name."""
_POSITIONAL: Final = "*"
_OTHER_KEYWORDS: Final = "**"
_UNTYPED: Final = ""
_UNFIT: Final = "unfit"
"""Tags the reason why a result is not stored."""


class _OtherParametersError(TypeError):
    """The arguments do not match the function's parameters. They may still fit its decorator."""


def untyped_result(given: Json) -> object:
    """Decode the result of a job without annotations, because the caller does not know its task."""
    return decode_untyped(_stored_result(given))


def unfit_result(error: TypeError) -> str:
    """The JSON stored for a result that does not fit its annotation. Decoding raises `error`."""
    warn_once(f"a result is not stored: {error}")
    return json.dumps({TAG: [_UNFIT, str(error)]})


def signature_of(
    function: Callable[..., object], *, follow_wrapped: bool = True
) -> inspect.Signature:
    """Like `inspect.signature`, but tolerate undefined names in annotations (Python 3.14 on)."""
    try:
        return inspect.signature(function, follow_wrapped=follow_wrapped)
    except NameError:
        as_text = {"annotation_format": import_module("annotationlib").Format.STRING}
        return inspect.signature(function, follow_wrapped=follow_wrapped, **as_text)


class Signature:
    """Converts the arguments and the result of one function."""

    def __init__(self, function: Callable[..., object], name: str) -> None:
        self._function = function
        self._name = name
        self._signature = signature_of(function)
        self._parameters = self._signature.parameters
        rests = (one.name for one in self._parameters.values() if one.kind is _NAMED_REST)
        self._named_rest = next(rests, _UNTYPED)
        self._is_decorated = hasattr(function, "__wrapped__")
        self._check_shape = lru_cache(SHAPES_REMEMBERED_MAX)(self._bind_shape)

    @cached_property
    def digest(self) -> str:
        """The signature's digest. It is equal wherever parameters and annotations are equal."""
        return signature_digest(self._signature, self._hints)

    def encode(self, args: Sequence[object], kwargs: Mapping[str, object]) -> EncodedArguments:
        """Encode the arguments of a call. Raises TypeError if they do not fit, and ValueError if
        they are too large.
        """
        try:
            given = self._by_name(args, kwargs)
            named = self._converted(given, self._encoders)
        except TypeError as error:
            may_fit = isinstance(error, _OtherParametersError) or self._fits_shifted(args, kwargs)
            if not (may_fit and self._fits_decorator(args, kwargs)):
                raise TypeError(*error.args) from None
            pairs = [self._encoded_position(*one) for one in enumerate(args)]
            others = sorted(kwargs.keys() - self._parameters.keys())
            named = self._converted(kwargs, self._encoders)
            named |= {_POSITIONAL: pairs, _OTHER_KEYWORDS: others}
            given = {**kwargs, _POSITIONAL: args}
        if len(text := json.dumps(named)) > ARGUMENTS_BYTES_MAX:
            largest = max(named, key=lambda name: len(json.dumps(named[name])))
            raise ValueError(
                f"{self._name}(): the argument {largest} is too large, since all may have "
                f"{ARGUMENTS_BYTES_MAX >> 20} MiB: store it elsewhere, and pass its id"
            )
        unset = encode_unset(given, self._name)
        room = HEADER_BYTES_MAX - len(unset or "")
        changes = encode_changes(
            given, lambda name: self._rebuilt(name, named[name]), self._name, room
        )
        return EncodedArguments(text, len(args), self.digest, unset, changes)

    def decode(self, arguments: EncodedArguments) -> tuple[list[object], dict[str, object]]:
        """The positional and the keyword arguments. Raises TypeError if they do not fit."""
        try:
            given: dict[str, Json] = {**json.loads(arguments.text or "{}")}
        except (TypeError, ValueError):
            raise TypeError(f"{self._name}() takes a JSON object with its arguments") from None
        if self._is_decorated and isinstance(pairs := given.get(_POSITIONAL), list):
            del given[_POSITIONAL]
            others = cast("list[str]", given.pop(_OTHER_KEYWORDS, []))
            self._check_shape(0, tuple(name for name in given if name not in others), True)
            args = list(map(self._decoded_position, pairs))
            kwargs = self._converted(given, self._decoders)
            restore_changes({**kwargs, _POSITIONAL: args}, arguments.changes)
            restore_unset({**kwargs, _POSITIONAL: args}, arguments.unset)
            return args, kwargs
        kwargs = self._converted(given, self._decoders)
        restore_changes(kwargs, arguments.changes)
        restore_unset(kwargs, arguments.unset)
        args, kwargs = self._call_of(kwargs, arguments.positions)
        # A schedule passes no arguments, also where a decorator adds them.
        may_lack = self._is_decorated and arguments.positions is None
        self._check_shape(len(args), tuple(kwargs), may_lack)
        return args, kwargs

    def check(self, arguments: EncodedArguments) -> None:
        """Raise TypeError if the arguments do not fit. Warn of a field that a model would drop.

        An unknown field may come from newer or from older code, so it is no error by itself. A
        Pydantic model with `extra="forbid"` rejects the field, and the job then waits.
        """
        args, kwargs = self.decode(arguments)
        with suppress(TypeError, ValueError):
            kept = json.loads(self.encode(args, kwargs).text)
            for name, sent in json.loads(arguments.text).items():
                if (field := next(_dropped_fields(sent, kept.get(name)), None)) not in (None, TAG):
                    warn_once(
                        f"{self._name}() runs without the field {field!r} of its argument {name}, "
                        'which this code lacks: give the model extra="forbid" to let such jobs wait'
                    )

    def encode_result(self, result: object) -> str:
        """The JSON of a result. Raises TypeError if the result does not fit."""
        return json.dumps(self._convert("the result", self._encoders[_RESULT], result))

    def decode_result(self, given: Json) -> object:
        """Restore a result from its JSON. Raises TypeError if the result does not fit."""
        return self._convert("the result", self._decoders[_RESULT], _stored_result(given))

    def _by_name(self, args: Sequence[object], kwargs: Mapping[str, object]) -> dict[str, object]:
        given = self._bind(args, kwargs).arguments
        rest: dict[str, object] = given.pop(self._named_rest, {})
        if twice := rest.keys() & (self._parameters.keys() - {self._named_rest} | {_POSITIONAL}):
            raise TypeError(f"{self._name}(): a keyword has the name of {twice.pop()!r}: rename it")
        return given | rest

    def _rebuilt(self, name: str, encoded: object) -> object:
        """Decode one encoded argument as a worker would. Raises TypeError."""
        given = json.loads(json.dumps(encoded))
        if name == _POSITIONAL:
            return list(map(self._decoded_position, given))
        return self._converted({name: given}, self._decoders)[name]

    def _call_of(
        self, named: dict[str, object], positions: int | None
    ) -> tuple[list[object], dict[str, object]]:
        """Rebuild the positional and keyword arguments as the caller passed them.

        If a decorator cannot accept that form, for example because its parameters have other names,
        the arguments are passed by position.
        """
        kwargs = dict(named)
        args = self._take_positional(kwargs, positions)
        if self._is_decorated and not self._fits_decorator(args, kwargs):
            positional = self._take_positional(named, None)
            if self._fits_decorator(positional, named):
                return positional, named
        return args, kwargs

    def _take_positional(self, named: dict[str, object], count: int | None) -> list[object]:
        """Remove the positional arguments from `named`, and return them.

        A decorator can tell keyword from positional arguments. So a decorated function gets only
        `count` positional ones, as many as the caller passed.
        """
        args: list[object] = []
        for name, parameter in self._parameters.items():
            if self._is_decorated and len(args) == count:
                break
            if parameter.kind is _REST:
                args += cast("list[object]", named.pop(name, []))
            elif parameter.kind < _REST and name in named:
                args.append(named.pop(name))
            elif parameter.kind is not parameter.POSITIONAL_ONLY:
                break
            elif parameter.default is not parameter.empty:
                args.append(parameter.default)
        return args

    def _fits_decorator(self, args: Sequence[object], kwargs: Mapping[str, object]) -> bool:
        with suppress(TypeError, ValueError):
            signature_of(self._function, follow_wrapped=False).bind(*args, **kwargs)
            return self._is_decorated
        return False

    def _fits_shifted(self, args: Sequence[object], kwargs: Mapping[str, object]) -> bool:
        """Whether the call fits if a decorator supplies the first, unannotated parameter."""
        with suppress(TypeError):
            self._converted(self._by_name([None, *args], kwargs), self._encoders)
            return self._hints[next(iter(self._parameters))] is object
        return False

    def _encoded_position(self, index: int, value: object) -> tuple[str, object]:
        """Encode a positional argument that a decorator maps to an unknown parameter.

        Returns the name of the first parameter whose annotation restores the value, and the encoded
        value.
        """
        for name in list(self._parameters)[index:]:
            with suppress(MismatchError):
                encoded = self._encoders[name](value)
                if self._decoders[name](encoded) == value:
                    return name, encoded
        return _UNTYPED, self._convert(f"the argument {index + 1}", self._encoders[_UNTYPED], value)

    def _decoded_position(self, pair: Json) -> object:
        match pair:
            case [str(name), value] if name in self._decoders:
                return self._convert(f"the argument {name}", self._decoders[name], value)
            case _:
                raise TypeError(f"{self._name}() has no parameter for a positional argument")

    def _bind_shape(self, positions: int, keywords: tuple[str, ...], may_lack: bool) -> None:
        """Check that this many positional arguments and these keywords bind to the parameters.

        The check does not depend on the values, so most jobs need no new check.
        """
        self._bind(range(positions), dict.fromkeys(keywords), may_lack=may_lack)

    def _bind(
        self, args: Sequence[object], kwargs: Mapping[str, object], *, may_lack: bool = False
    ) -> inspect.BoundArguments:
        bind = self._signature.bind_partial if may_lack else self._signature.bind
        try:
            return bind(*args, **kwargs)
        except TypeError as error:
            raise _OtherParametersError(f"{self._name}(): {error}") from None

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
            kind = _OtherParametersError if isinstance(error, UnsupportedTypeError) else TypeError
            raise kind(f"{self._name}(): {what}{error}") from None

    @cached_property
    def _encoders(self) -> dict[str, Converter]:
        return {name: converter(hint, Mode.ENCODE) for name, hint in self._hints.items()}

    @cached_property
    def _decoders(self) -> dict[str, Converter]:
        """The converters from JSON.

        The result's converter ignores unknown fields. A result may come from a worker with newer
        code, and unlike a job, it cannot wait until the other side is upgraded.
        """
        return {
            name: converter(hint, Mode.DECODE_KNOWN_FIELDS if name == _RESULT else Mode.DECODE)
            for name, hint in self._hints.items()
        }

    @cached_property
    def _hints(self) -> dict[str, object]:
        """The annotations. They are resolved at first use, when the module has all its classes."""
        names = getattr(inspect.unwrap(self._function), "__globals__", {})
        hints = {_UNTYPED: object, _RESULT: _resolved(self._signature.return_annotation, names)}
        for name, parameter in self._parameters.items():
            hint = _resolved(parameter.annotation, names)
            hints[name] = GenericAlias(list, hint) if parameter.kind is _REST else hint
        return hints


def _dropped_fields(sent: Json, kept: Json) -> Iterator[str]:
    """Yield the keys, at any depth, that `sent` has and `kept` lacks."""
    if isinstance(sent, dict) and isinstance(kept, dict):
        for key, value in sent.items():
            yield from _dropped_fields(value, kept[key]) if key in kept else (key,)
    elif isinstance(sent, list) and isinstance(kept, list):
        for pair in zip(sent, kept, strict=False):
            yield from _dropped_fields(*pair)


def _stored_result(given: Json) -> Json:
    match given.get(TAG) if isinstance(given, dict) else None:
        case [tag, reason] if tag == _UNFIT:
            raise TypeError(reason)
        case _:
            return given


def _resolved(hint: object, names: dict[str, object]) -> object:
    """Resolve an annotation. A name that only a type checker imports counts as no annotation."""
    with suppress(NameError, AttributeError, TypeError):
        if hint is not inspect.Parameter.empty:
            return typing.get_type_hints(SimpleNamespace(__annotations__={"": hint}), names)[""]
    return object
