"""The objects that have state, in the order in which people search them: by service and key.

    xo | 0                                     covers up to     LSN u64 | key of a row of state
    xo | 1 | service | key | hash of the key   an object        (nothing)

The rows of state lie in the order of the hash, so a search without this index reads all of them.

Like `invocation_index`, it belongs to one replica, and changes in the same write as the rows that
it describes. If its LSN is not the partition's, records were applied without it, and it is
built anew, in steps. A restart continues the build.

Driven by the partition's store.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final, Protocol

from restate_node.protocol.partition.rows.tables import (
    KIND_BYTES,
    LAST_KEY,
    STATE,
    TableReader,
    owner_prefix_in,
    rows_between,
    successor,
)
from restate_node.types.log.offsets import Lsn

OBJECT_INDEX: Final = b"xo"
BUILD_BYTES_MAX: Final = 256 * 1024

_COVER: Final = OBJECT_INDEX + b"\x00"
_OBJECT: Final = OBJECT_INDEX + b"\x01"
_LSN_BYTES: Final = 8
_HASH_BYTES: Final = 8
_LENGTH_BYTES: Final = 4
_SERVICE_AT: Final = KIND_BYTES + _HASH_BYTES


class BoundedReader(TableReader, Protocol):
    """Reads rows with a limit on bytes, because entries of state may be large."""

    def scan(
        self, start: bytes, end: bytes, *, rows_max: int, bytes_max: int = ...
    ) -> list[tuple[bytes, bytes]]: ...


class ObjectIndex:
    """The index of the objects that have state in one partition store.

    It names an object by the `owner_prefix` of its state.
    """

    def __init__(self, tables: BoundedReader, applied: Lsn) -> None:
        self._tables = tables
        self._built = b"" if applied else LAST_KEY
        """The index has all objects below this key."""
        cover = tables.get(_COVER)
        if cover is not None and int.from_bytes(cover[:_LSN_BYTES]) == applied:
            self._built = cover[_LSN_BYTES:]

    @property
    def is_complete(self) -> bool:
        """Whether the index can answer queries."""
        return self._built == LAST_KEY

    @property
    def has_begun(self) -> bool:
        """Whether the build has begun. Until then the store may contain outdated index rows."""
        return self._built != b""

    def change(self, objects: Mapping[bytes, bool], applied: Lsn) -> dict[bytes, bytes | None]:
        """The index rows to write after these objects have changed.

        An object maps to True if it is known to have state; for the others, the store is checked.
        """
        rows: dict[bytes, bytes | None] = {_COVER: applied.to_bytes(_LSN_BYTES) + self._built}
        for owner, has_state in objects.items():
            needs_no_proxy = has_state or self._tables.scan(owner, successor(owner), rows_max=1)
            rows[_index_key(owner)] = b"" if needs_no_proxy else None
        return rows

    def build(self, rows_max: int, applied: Lsn) -> dict[bytes, bytes | None]:
        """Index the next page of objects, and return the rows to write.

        The first write MUST begin by deleting all index rows.
        """
        found = self._tables.scan(
            max(self._built, STATE), successor(STATE), rows_max=rows_max, bytes_max=BUILD_BYTES_MAX
        )
        owners = [owner_prefix_in(key) for key, _ in found]
        self._built = successor(owners[-1]) if owners else LAST_KEY
        return self.change(dict.fromkeys(owners, True), applied)

    def find(self, service: str | None, key_prefix: str, first: bytes = b"") -> Iterator[bytes]:
        """Yield the objects whose keys begin with `key_prefix`, starting at the object `first`.

        The result may include a few false positives.
        """
        start = _index_key(first) if first else _OBJECT
        services = self._services(start) if service is None else [_sized(service.encode())]
        for name in services:
            prefix = _OBJECT + name + key_prefix.encode()
            for key, _ in rows_between(self._tables, max(start, prefix), successor(prefix)):
                object_key = key[len(_OBJECT) + len(name) : -_HASH_BYTES]
                yield STATE + key[-_HASH_BYTES:] + name + _sized(object_key)

    def _services(self, start: bytes) -> Iterator[bytes]:
        while rows := self._tables.scan(start, successor(_OBJECT), rows_max=1):
            yield (name := _sized_at(rows[0][0], len(_OBJECT)))
            start = successor(_OBJECT + name)


def _index_key(owner: bytes) -> bytes:
    name = _sized_at(owner, _SERVICE_AT)
    key = owner[_SERVICE_AT + len(name) + _LENGTH_BYTES :]
    return _OBJECT + name + key + owner[KIND_BYTES:_SERVICE_AT]


def _sized(text: bytes) -> bytes:
    return len(text).to_bytes(_LENGTH_BYTES) + text


def _sized_at(key: bytes, start: int) -> bytes:
    text_at = start + _LENGTH_BYTES
    return key[start : text_at + int.from_bytes(key[start:text_at])]
