"""Converts the arguments and results of a test's calls.

A value has two forms: that on the wire, and that which the handler's serde makes of it. The option
`payloads` chooses one. Without it, a call uses the typed form where its argument has no other, and
a result has both (`result_proxies`). Bytes are always passed unchanged.

If a handler has a serde of its own, a JSON argument could have either form. It counts as typed if
the serde writes another kind of data, if the serde cannot read it as plain JSON, or if only the
typed reading survives a round trip. If the readings give the handler different values, and the
round trip does not decide, the call raises NotPossible.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final, Literal, TypeAlias, cast

import msgspec
from pydantic import BaseModel, TypeAdapter

from restate_node.client.sdk.python_sdk import Serdes
from restate_node.testing.errors import NotPossible
from restate_node.testing.result_proxies import BytesResult, CollectionResult, DictResult

JSON: Final = "application/json"
_ANY: Final = TypeAdapter[Any](Any)

Form: TypeAlias = Literal["json", "typed"]


@dataclass(frozen=True, slots=True)
class PayloadCodec:
    """The formats of one handler."""

    content_type: str | None = JSON
    """The content type of the handler's result."""
    serdes: Serdes | None = None
    form: Form | None = None
    """The form of payloads that the test has chosen, if any."""
    on_doubt: Callable[[], None] = lambda: None
    """Called for each value whose forms differ, if the test has not chosen one."""
    has_model: bool = False
    """Whether the call's argument is a model. Its result is then decoded as one, too."""
    has_bytes: bool = False
    """Whether the call's argument is bytes. The items of its result are then bytes, too."""

    def encode(self, argument: object) -> tuple[bytes, PayloadCodec]:
        """Encode the body of a call, and return it with the codec for the result.

        Raises NotPossible.
        """
        if argument is None:
            return b"", self
        if isinstance(argument, bytes):
            return bytes(argument), replace(self, has_bytes=True)
        is_returned = isinstance(argument, DictResult)
        plain = (argument.as_json() or _converted(argument)) if is_returned else _as_json(argument)
        if self.serdes is None or self.form == "json":
            return plain or _converted(argument), self
        if plain is None:
            has_model = isinstance(argument, BaseModel | msgspec.Struct)
            body = _written(self.serdes, argument, AttributeError, TypeError)
            typed = replace(self, form="typed", has_model=has_model)
            return _converted(argument) if body is None else body, typed
        if not self.serdes.has_own_input:
            return plain, self
        if self.form == "typed" and not is_returned:
            return self.serdes.input.serialize(argument), self
        return self._for_own_serde(self.serdes, argument, plain)

    def decode(self, result: bytes) -> Any:
        """Decode the result of the handler."""
        plain = json_or_bytes(result) if self.content_type in (None, JSON) else result
        if self.serdes is None or self.form == "json" or not result:
            return plain
        typed = self._typed(self.serdes, result)
        if typed is None or (type(typed) is type(plain) and typed == plain):
            return plain
        is_object = isinstance(plain, dict) and not issubclass(type(typed), dict)
        if self.has_model or (self.form == "typed" and not is_object):
            return typed
        if self.form is None:
            self.on_doubt()
        if isinstance(plain, dict):
            return DictResult(cast("dict[str, Any]", plain), typed, self.serdes.output)
        if not isinstance(plain, bytes):
            return plain
        has_items = issubclass(type(typed), Collection) and not self.has_bytes
        return (CollectionResult if has_items else BytesResult)(plain, typed)

    def _for_own_serde(
        self, serdes: Serdes, argument: object, plain: bytes
    ) -> tuple[bytes, PayloadCodec]:
        """Encode an argument for a custom serde.

        A test may mean a JSON value as the wire form or as the typed form. This takes the form that
        survives a round trip through the serde unchanged. Raises NotPossible if both or neither do.
        """
        written = _written(serdes, argument, Exception)
        if written is None or json_or_bytes(written) == json.loads(plain):
            return plain, self
        self.on_doubt()
        if _kind(written) is not _kind(plain):
            return written, replace(self, form="typed")
        if_json = _read(serdes, plain)
        if_typed = _read(serdes, written)
        if if_json == if_typed or isinstance(argument, DictResult):
            return plain, self
        if if_json is None:
            return written, self
        is_json = _is_same(json_or_bytes(_written(serdes, if_json, Exception) or b""), argument)
        if is_json == _is_same(if_typed, argument):
            raise NotPossible(
                f"the argument is ambiguous: the handler gets {if_json!r:.80} with "
                f"payloads='json', and {if_typed!r:.80} with payloads='typed'; give the marker or "
                "the cluster one of them"
            )
        return plain if is_json else written, self

    @staticmethod
    def _typed(serdes: Serdes, result: bytes) -> object:
        """The result as a model, or as the user's own serde reads it. Otherwise None."""
        if serdes.has_own_output or _is_model(serdes.output_type):
            # A serde may only write, and a model with aliases may reject its own JSON.
            with suppress(Exception):
                return serdes.output.deserialize(result)
        return None


def json_or_bytes(value: bytes) -> Any:
    """Decode JSON. Other data is returned as bytes."""
    if not value:
        return None
    try:
        return json.loads(value)
    except ValueError:
        return value


def _as_json(value: object) -> bytes | None:
    """Encode a value as JSON. None if it is not a JSON value."""
    try:
        return json.dumps(value).encode()
    except TypeError:
        return None


def _written(serdes: Serdes, argument: object, *refusals: type[Exception]) -> bytes | None:
    """Serialize the argument with the handler's input serde. None if the serde rejects it."""
    with suppress(*refusals):
        if isinstance(body := serdes.input.serialize(argument), bytes):
            return body
    return None


def _read(serdes: Serdes, body: bytes) -> object:
    """What the handler gets for this body, or None if its serde rejects it."""
    with suppress(Exception):
        return serdes.input.deserialize(body)
    return None


def _is_same(one: object, other: object) -> bool:
    """Whether two values have the same JSON. 25 and 25.0 differ."""
    with suppress(TypeError):
        return json.dumps(one, sort_keys=True) == json.dumps(other, sort_keys=True)
    return False


def _kind(body: bytes) -> type:
    """The type of a JSON value, with one type for all numbers. `bytes` for other data."""
    kind = type(cast("object", json_or_bytes(body)))
    return float if kind is int else kind


def _is_model(given: object) -> bool:
    return isinstance(given, type) and issubclass(given, BaseModel | msgspec.Struct)


def _converted(value: object) -> bytes:
    """The JSON of a value that contains models, dates and the like."""
    return json.dumps(value, default=_plain).encode()


def _plain(value: object) -> Any:
    if isinstance(value, msgspec.Struct):
        return msgspec.to_builtins(value)
    return _ANY.dump_python(value, mode="json")
