"""Converts the answer of a query from Arrow to a table or JSON.

    pieces of an Arrow IPC stream ─▶ columns and rows ─▶ a table, or JSON without nulls

Only the commands that need pyarrow load this module.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any, cast

import pyarrow as _pyarrow  # pyright: ignore[reportMissingTypeStubs]

from restate_node.tools.ctl.errors import CtlError
from restate_node.tools.ctl.output.render import Json, Table
from restate_node.types.sql_table import distinct_names

_pa: Any = _pyarrow


@dataclass(frozen=True, slots=True)
class ResultSet:
    """The columns and rows of a query's result, as JSON values."""

    columns: tuple[str, ...]
    rows: tuple[tuple[Json, ...], ...]

    @staticmethod
    def of(objects: Sequence[Mapping[str, Json]]) -> ResultSet:
        """The result from JSON objects, which lack their nulls, but keep the columns' order."""
        columns: list[str] = []
        for names in dict.fromkeys(map(tuple, objects)):
            position = 0
            for name in names:
                if name not in columns:
                    columns.insert(position, name)
                position = columns.index(name) + 1
        return ResultSet(tuple(columns), tuple(tuple(map(row.get, columns)) for row in objects))

    def table(self) -> Table:
        """The result as a table, with upper-case titles and empty cells for nulls."""
        titles = tuple(name.upper() for name in self.columns)
        return Table(titles, tuple(tuple(_text(v) for v in row) for row in self.rows))

    def objects(self) -> list[dict[str, Json]]:
        """The result as one JSON object per row, without nulls."""
        keys = distinct_names(self.columns)
        return [
            {key: v for key, v in zip(keys, row, strict=True) if v is not None} for row in self.rows
        ]


def read_answer(pieces: Iterable[bytes]) -> ResultSet:
    """Decode the pieces of an Arrow stream. Raises CtlError."""
    stream = b"".join(pieces)
    if not stream:
        return ResultSet((), ())
    try:
        table = _pa.ipc.open_stream(stream).read_all()
        columns = [[_json(value) for value in column.to_pylist()] for column in table.columns]
    except (_pa.ArrowException, ValueError) as error:
        raise CtlError(f"the answer is no readable Arrow stream: {error}") from None
    rows = tuple(zip(*columns, strict=True)) if columns else ()
    return ResultSet(tuple(table.schema.names), rows)


def _json(value: Any) -> Json:
    match value:
        case None | bool() | int() | float() | str():
            return value
        case datetime():
            moment = value.astimezone(UTC).replace(tzinfo=None) if value.tzinfo else value
            zone = "Z" if value.tzinfo else ""
            return moment.isoformat(timespec="milliseconds") + zone
        case timedelta():
            return f"PT{value.total_seconds():g}S"
        case bytes():
            return value.hex()
        case list():
            return [_json(item) for item in cast("list[Any]", value)]
        case _:
            return str(value)


def _text(value: Json) -> str:
    match value:
        case None:
            return ""
        case bool():
            return str(value).lower()
        case list():
            return f"[{', '.join(_text(item) for item in value)}]"
        case _:
            return str(value)
