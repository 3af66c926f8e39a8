"""Results that a test can use in both of their forms: as on the wire, and as the handler's type.

Each is a dictionary or bytes. It also has the attributes of its typed form, is an instance of that
type, and equals both forms. A copy has only the form of the wire.

If a serde writes rows as CSV, `len(result)` and `result[0]` apply to the rows, unless the test has
passed bytes.
"""

from __future__ import annotations

import json
from abc import abstractmethod
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from restate_node.testing.errors import NotPossible


class _ResultProxy:
    """The base of results that have both a wire form and a typed form."""

    __slots__ = ()
    _typed: object

    def _current(self) -> object:
        """The result as the handler's serde has decoded it."""
        return self._typed

    @abstractmethod
    def _plain(self) -> object:
        """A copy of the result in its wire form."""

    @property
    def __class__(self) -> type:  # type: ignore[override]  # `isinstance` then accepts both.
        return type(self._typed)

    def __getattr__(self, name: str) -> Any:
        if name in ("__copy__", "__deepcopy__", "__setstate__"):
            raise AttributeError(name)
        return getattr(self._current(), name)

    def __setattr__(self, name: str, value: object) -> None:
        if name.startswith("_"):
            super().__setattr__(name, value)
        else:
            setattr(self._current(), name, value)

    def __reduce_ex__(self, _: object) -> tuple[type, tuple[object, ...]]:
        plain = self._plain()
        return type(plain), (plain,)

    def __eq__(self, other: object) -> bool:
        if self._plain() == (other._plain() if isinstance(other, _ResultProxy) else other):
            return True
        try:
            return not isinstance(other, _ResultProxy) and self._current() == other
        except NotPossible:
            return False

    def __ne__(self, other: object) -> bool:
        return not self == other


class BytesResult(_ResultProxy, bytes):
    """A result that is no JSON."""

    def __new__(cls, plain: bytes, typed: object) -> BytesResult:
        made = bytes.__new__(cls, plain)
        made._typed = typed
        return made

    def _plain(self) -> bytes:
        return bytes(memoryview(self))

    @property
    def __dict__(self) -> dict[str, Any]:  # type: ignore[override]  # Models compare these.
        return vars(self._typed)

    def __hash__(self) -> int:
        return bytes.__hash__(self)


class CollectionResult(BytesResult):
    """A bytes result whose typed form is a collection. `len` and iteration use that collection."""

    _typed: Any

    def __len__(self) -> int:
        return len(self._typed)

    def __iter__(self) -> Iterator[Any]:
        return iter(self._typed)

    def __contains__(self, item: Any) -> bool:
        return item in (self._plain() if isinstance(item, bytes) else self._typed)

    def __getitem__(self, key: Any) -> Any:
        if not isinstance(key, slice):
            return self._typed[key]
        with suppress(TypeError, KeyError):  # Only sequences have slices.
            return CollectionResult(self._plain()[key], self._typed[key])
        return self._plain()[key]


class DictResult(_ResultProxy, dict[str, Any]):
    """A result that is a JSON object. Changes to its items also apply to its typed form."""

    __slots__ = ("_items_were", "_serde", "_typed", "_typed_was")

    def __init__(self, plain: dict[str, Any], typed: object, serde: Any) -> None:
        dict[str, Any].__init__(self, plain)
        self._serde = serde
        self._adopt(typed)

    def as_json(self) -> bytes | None:
        """Encode the value with the test's changes.

        None if they are not JSON. Raises NotPossible.
        """
        self._check_changes()
        if (written := self._written()) != self._typed_was:
            return written
        return self._items()

    def _plain(self) -> dict[str, Any]:
        return dict(self)

    def _current(self) -> object:
        if self._items() != self._items_were:
            self._check_changes()
            try:
                self._adopt(self._serde.deserialize(self._items()))
            except Exception as error:
                name = type(self._typed).__name__
                raise NotPossible(f"the changed result is no {name}: read its items") from error
        return self._typed

    def _adopt(self, typed: object) -> None:
        self._typed = typed
        self._items_were, self._typed_was = self._items(), self._written()

    def _check_changes(self) -> None:
        if self._items() != self._items_were and self._written() != self._typed_was:
            raise NotPossible(
                "the test has changed both items and attributes of a result: change only one kind"
            )

    def _items(self) -> bytes | None:
        with suppress(TypeError):
            return json.dumps(self).encode()
        return None

    def _written(self) -> bytes | None:
        with suppress(Exception):
            return self._serde.serialize(self._typed)
        return None
