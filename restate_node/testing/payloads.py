"""Converts the arguments and results of a test's calls, with the serdes of their handlers.

Bytes are passed unchanged. Other values are JSON if the handler has no serde for them, or if its
application is not one of the SDK for Python.

A test that passes a model gets the handler's own type back. Any other test may have been written
for release 0.3.0, which returned JSON values, so it gets a dictionary that also acts as that type.
"""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, cast

import msgspec
from pydantic import BaseModel, TypeAdapter

from restate_node.runtime.python_sdk import Serdes

JSON: Final = "application/json"
_ANY: Final = TypeAdapter[Any](Any)


@dataclass(frozen=True, slots=True)
class Payloads:
    """The formats of one handler."""

    content_type: str | None = JSON
    """That of its result."""
    serdes: Serdes | None = None
    argument: object = None
    """That of the call. Its type shows which form of the result the test expects."""

    def encode(self, argument: object) -> bytes:
        """The body of a call."""
        if argument is None:
            return b""
        if isinstance(argument, bytes):
            return argument
        if self.serdes is not None:
            with suppress(AttributeError, TypeError):  # Not the serde's type: a dict for a model.
                if isinstance(body := self.serdes.input.serialize(argument), bytes):
                    return body
        return json.dumps(argument, default=_plain).encode()

    def decode(self, result: bytes) -> Any:
        """What the handler has returned."""
        plain = json_or_bytes(result) if self.content_type in (None, JSON) else result
        typed = self._typed(result)
        if typed is None:
            return plain
        if isinstance(self.argument, BaseModel | msgspec.Struct):
            return typed
        if isinstance(plain, dict):
            return Returned(cast("dict[str, Any]", plain), typed)
        is_own_format = isinstance(plain, bytes) and not isinstance(self.argument, bytes)
        return typed if is_own_format else plain

    def _typed(self, result: bytes) -> object:
        """The result as a model, or as the user's own serde reads it. Otherwise None."""
        if not result or self.serdes is None:
            return None
        serde = self.serdes.output
        if self.serdes.has_own_output:
            return serde.deserialize(result)
        if _is_model(self.serdes.output_type):
            # A model with aliases or excluded fields may reject the JSON that it has written.
            with suppress(ValueError, msgspec.DecodeError):
                return serde.deserialize(result)
        return None


class Returned(dict[str, Any]):
    """The JSON of a result, which also has the attributes of its typed form, and equals both."""

    __slots__ = ("_typed",)

    def __init__(self, plain: dict[str, Any], typed: object) -> None:
        super().__init__(plain)
        self._typed = typed

    @property
    def __class__(self) -> type:  # type: ignore[override]  # `isinstance` then accepts both.
        return type(self._typed)

    def __getattr__(self, name: str) -> Any:
        if name in ("__copy__", "__deepcopy__", "__setstate__"):  # A copy is a dictionary, too.
            raise AttributeError(name)
        return getattr(self._typed, name)

    def __reduce_ex__(self, _: object) -> tuple[type, tuple[object, ...]]:
        return dict, (dict(self),)

    def __eq__(self, other: object) -> bool:
        return dict(self) == other if isinstance(other, dict) else self._typed == other

    def __ne__(self, other: object) -> bool:
        return not self == other


def json_or_bytes(value: bytes) -> Any:
    """Decode JSON. Other data is returned as bytes."""
    if not value:
        return None
    try:
        return json.loads(value)
    except ValueError:
        return value


def _is_model(given: object) -> bool:
    return isinstance(given, type) and issubclass(given, BaseModel | msgspec.Struct)


def _plain(value: object) -> Any:
    if isinstance(value, msgspec.Struct):
        return msgspec.to_builtins(value)
    return _ANY.dump_python(value, mode="json")
