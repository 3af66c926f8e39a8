"""Cells of SQL tables that contain large values. A page is read within one turn of the loop, and
these cells are filled afterwards, one piece in each turn.
"""

from __future__ import annotations

from collections.abc import Iterator
from io import BytesIO
from typing import Final

import msgspec

from restate_node.protocol.partition.rows.tables import TableReader
from restate_node.protocol.partition.rows.value_table import ValueDeleted, large_value_in, pieces_of
from restate_node.roles.worker.queries.fields import VALUE, VIEW, Field
from restate_node.roles.worker.queries.partition_view import PartitionView
from restate_node.runtime.ports import StoreError
from restate_node.types.cooperative import Steps
from restate_node.types.execution.large_values import MARK, LargeValue
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.wire.value_splitter import Part, size_of_parts


class LargeCell(msgspec.Struct, frozen=True):
    """An SQL cell with a large value, of bytes or text, that has not been read yet."""

    store: TableReader
    parts: list[Part]
    as_text: bool = False

    def __len__(self) -> int:
        return size_of_parts(self.parts)

    def pieces(self) -> Iterator[bytes]:
        """The content, in order."""
        for part in self.parts:
            yield from (part,) if isinstance(part, bytes) else pieces_of(self.store, part)

    def steps(self) -> Steps[bytes | str | None]:
        """Read the cell's content in steps.

        Raises RpcFailure, after which the caller reads the page again.
        """
        content = BytesIO()
        try:
            for piece in self.pieces():
                content.write(piece)
                yield
        except (ValueDeleted, StoreError) as error:
            raise RpcFailure(RpcCode.NOT_READY, str(error)) from None
        return _text(content.getvalue()) if self.as_text else content.getvalue()


def cell_of(
    view: PartitionView, value: bytes | None, *, as_text: bool = False
) -> LargeCell | bytes | str | None:
    """Convert a stored value to the content of an SQL cell.

    A reference to a large value becomes a `LargeCell`, which is read later. With `as_text`, other
    values are decoded as UTF-8, and become None if that fails.
    """
    if value is None:
        return None
    if (large := large_value_in(view.store, value)) is not None:
        return LargeCell(view.store, [large], as_text)
    return _text(value) if as_text else value


def _text(raw: bytes) -> str | None:
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return None


def _large_values(views: list[PartitionView], rows: list[bytes]) -> list[LargeValue | None]:
    if MARK not in b"".join(rows):  # Few rows have one, and one search is faster than many.
        return [None] * len(rows)
    return [large_value_in(views[0].store, row) for row in rows]


def _sizes(rows: list[bytes], found: list[LargeValue | None]) -> list[int]:
    pairs = zip(rows, found, strict=True)
    return [len(row) if large is None else large.size_bytes for row, large in pairs]


LARGE_VALUE: Final = Field(_large_values, VIEW, VALUE)
"""The large value to which a stored row refers."""
STORED_SIZE: Final = Field(_sizes, VALUE, LARGE_VALUE)
"""The size of that value, or else of the row."""
