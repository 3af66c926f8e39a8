"""Columns: a fact that a command shows, declared once for its table, its JSON and its help page.

    Column("MIN-LSN", "min_applied_lsn", "snapshot.min_applied_lsn")
               │               │                   │
             table      JSON and its help     where a row has it

A column without a title is only in the JSON, one without a name only in the table. The docstring of
a command has `{columns}` where its help page lists the names.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Generic, TypeVar

from google.protobuf.message import Message
from google.protobuf.timestamp_pb2 import Timestamp

from restate_node.tools.ctl.errors import CtlError
from restate_node.tools.ctl.output.render import Cell, CellLike, Json, Table
from restate_node.tools.ctl.output.times import TimeStyle, iso8601

ABSENT = "-"

Row = TypeVar("Row")
Subject = TypeVar("Subject")
Found = TypeVar("Found")
RowIn = TypeVar("RowIn", contravariant=True)


@dataclass(frozen=True, slots=True)
class Instant:
    """A point in time. Tables print it as `--time-format` says, JSON has ISO 8601."""

    unix_ms: int
    before: str = ""
    after: str = ""
    """Text that follows the time in tables, as `before` precedes it."""
    is_planned: bool = False
    is_precise: bool = False


@dataclass(frozen=True, slots=True)
class Column(Generic[RowIn]):
    """One column of a report: its table title, its JSON name, and how to get its value."""

    title: str
    name: str
    value: str | Callable[[RowIn], Any]
    """A path of attributes, such as `snapshot.files`, or a function. None: the row has no value."""
    cell: str | Callable[[Any], CellLike | Instant] = "{}"
    """How tables show the value: a format such as `v{}`, or a function."""
    extra: bool = False
    """Whether the column appears only in the table of `--extra`."""


class Columns(Generic[Row]):
    """All columns of one kind of row. Tables show `absent` where a row has no value."""

    def __init__(self, *columns: Column[Row], absent: CellLike = ABSENT) -> None:
        self._columns = columns
        self._absent = absent

    @property
    def names(self) -> str:
        """The JSON names for a help page: `"node", "status"`."""
        return ", ".join(f'"{column.name}"' for column in self._columns if column.name)

    def documents(self, rows: Iterable[Row]) -> list[Json]:
        """An object for each row."""
        named = [column for column in self._columns if column.name]
        return [{column.name: _json(value_of(column, row)) for column in named} for row in rows]

    def table(
        self, rows: Iterable[Row], times: TimeStyle | None = None, *, extra: bool = False
    ) -> Table:
        """The rows as a table. `times` is needed if a column has moments."""
        shown = [column for column in self._columns if column.title and (extra or not column.extra)]
        cells = tuple(tuple(self._cell(column, row, times) for column in shown) for row in rows)
        return Table(tuple(column.title for column in shown), cells)

    def _cell(self, column: Column[Row], row: Row, times: TimeStyle | None) -> CellLike:
        value = value_of(column, row)
        if value is None:
            return self._absent
        if not isinstance(value, Cell | Instant):
            value = (
                column.cell.format(value) if isinstance(column.cell, str) else column.cell(value)
            )
        if not isinstance(value, Instant):
            return value
        assert times is not None, f"{column.title} needs the format of moments"
        text = times.moment(value.unix_ms, is_planned=value.is_planned, is_precise=value.is_precise)
        return value.before + text + value.after


@dataclass(frozen=True, slots=True)
class ResultRow(Generic[Subject, Found]):
    """The answer or error for one node, log or partition that a command asked about."""

    subject: Subject
    answer: Found | CtlError

    @property
    def found(self) -> Found | None:
        return None if isinstance(self.answer, CtlError) else self.answer

    @property
    def error(self) -> str | None:
        return str(self.answer) if isinstance(self.answer, CtlError) else None


def successes(answers: Mapping[Subject, Found | CtlError]) -> dict[Subject, Found]:
    """The answers that are not errors."""
    return {key: answer for key, answer in answers.items() if not isinstance(answer, CtlError)}


def value_of(column: Column[Row], row: Row) -> Any:
    """The value of a row; None if it has none."""
    return at(row, column.value) if isinstance(column.value, str) else column.value(row)


def at(row: Any, path: str) -> Any:
    """Follow a path of attributes. Returns None if one of them is absent."""
    found = row
    for name in path.split("."):
        if found is None or (isinstance(found, Message) and _is_absent(found, name)):
            return None
        found = getattr(found, name)
    return Instant(found.ToMilliseconds()) if isinstance(found, Timestamp) else found


def via(path: str, convert: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Build a column's value function that converts the row's attribute at `path`.

    The result is used for tables and for JSON.
    """
    return lambda row: None if (found := at(row, path)) is None else convert(found)


def precisely(moment: Instant) -> Instant:
    """A copy of the moment, marked so that tables show it to the millisecond."""
    return replace(moment, is_precise=True)


def bracketed(names: Iterable[str]) -> str:
    """Format names as `[N1, N2]`."""
    return f"[{', '.join(names)}]"


def _is_absent(message: Message, name: str) -> bool:
    return message.DESCRIPTOR.fields_by_name[name].has_presence and not message.HasField(name)


def _json(value: Any) -> Json:
    return iso8601(value.unix_ms) if isinstance(value, Instant) else value
