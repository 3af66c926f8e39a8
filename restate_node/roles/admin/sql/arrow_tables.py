"""Rows as Arrow record batches, and the Arrow types of columns."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache
from itertools import repeat
from typing import Any

from restate_node.roles.admin.sql.arrow import DataType, RecordBatch, Schema, pa
from restate_node.types.sql_table import Column, ColumnType, SqlTable
from restate_node.types.texts.timestamps import LAST_MS

_UTC = "+00:00"
_NARROW: Mapping[ColumnType, Any] = {
    ColumnType.TEXT: pa.string(),
    ColumnType.BYTES: pa.binary(),
    ColumnType.BOOLEAN: pa.bool_(),
    ColumnType.UINT32: pa.uint32(),
    ColumnType.UINT64: pa.uint64(),
    ColumnType.TIME: pa.timestamp("ms", _UTC),
    ColumnType.DURATION: pa.duration("ms"),
    ColumnType.TEXTS: pa.list_(pa.string()),
    ColumnType.UINT32S: pa.list_(pa.uint32()),
}
_WIDE: Mapping[ColumnType, Any] = {
    ColumnType.TEXT: pa.large_string(),
    ColumnType.BYTES: pa.large_binary(),
    ColumnType.TEXTS: pa.list_(pa.large_string()),
}
_TEMPORAL = (ColumnType.TIME, ColumnType.DURATION)


def type_of(column: Column, is_wide: bool) -> DataType:
    """The Arrow type of a column."""
    return (_WIDE if is_wide else _NARROW).get(column.type, _NARROW[column.type])


@lru_cache(maxsize=64)
def schema_of(table: SqlTable) -> Schema:
    """The Arrow schema of a table."""
    return pa.schema([(c.name, type_of(c, table.is_wide)) for c in table.columns])


def batch_of(table: SqlTable, rows: Sequence[Sequence[Any]], names: frozenset[str]) -> RecordBatch:
    """Build a record batch of the named columns, in table order.

    Without names, the batch has only a row count. Extra values at the end of a row are ignored.
    """
    columns = [column for column in table.columns if column.name in names]
    by_column = zip(*rows, strict=True) if rows else repeat(())
    arrays = [
        pa.array(_within_range(column, values), type_of(column, table.is_wide))
        for column, values in zip(columns, by_column, strict=False)
    ]
    if not columns:
        columns = [table.columns[0]]
        arrays = [pa.nulls(len(rows), type_of(columns[0], table.is_wide))]
    return pa.RecordBatch.from_arrays(arrays, names=[column.name for column in columns])


def _within_range(column: Column, values: Sequence[Any]) -> Sequence[Any]:
    """Clamp times to the latest date that clients can represent.

    An SDK may send any unsigned 64-bit time. But Arrow's times are signed, and clients expect years
    of four digits.
    """
    if column.type not in _TEMPORAL or all((value or 0) <= LAST_MS for value in values):
        return values
    return [value and min(value, LAST_MS) for value in values]
