"""Describes a SQL table and its columns, for queries and for the manual.

A row is a list of values in the order of the columns; `SqlTable.row` makes one from names. None is
always possible. `types.introspection` and `types.cluster_tables` declare the tables.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from itertools import count
from typing import Any, Final


class ColumnType(Enum):
    """What the values of a column are. The value is the name in declarations."""

    TEXT = "text"
    BYTES = "bytes"
    BOOLEAN = "bool"
    UINT32 = "u32"
    UINT64 = "u64"
    TIME = "time"
    """Milliseconds since 1970, as an int."""
    DURATION = "duration"
    """Milliseconds, as an int."""
    TEXTS = "texts"
    UINT32S = "u32s"


class Source(Enum):
    """The component that provides the rows of a table."""

    PARTITIONS = "partitions"
    """The leader of each partition, for the keys of that partition."""
    METADATA = "metadata"
    """Every node: what it knows of the cluster."""
    RULE_BOOK = "rule book"
    """The metadata store."""


@dataclass(frozen=True, slots=True)
class Column:
    """One column."""

    name: str
    type: ColumnType = ColumnType.TEXT
    meaning: str | None = None
    """For the manual. None for a column of Restate that is always null here."""


@dataclass(frozen=True, slots=True)
class SqlTable:
    """One SQL table.

    The fields `*_column` name the columns that locate a row, or are None if the table has no such
    column.

    `partition_key_column` holds the partition key, `id_column` the id of an invocation of the same
    partition, `key_column` the key of the object or workflow, None in rows of other services.
    """

    name: str
    source: Source
    columns: tuple[Column, ...] = field(hash=False)
    id_column: str | None = None
    service_column: str | None = None
    key_column: str | None = None
    is_wide: bool = True
    """Whether text columns have Arrow's large type, as clients expect of the tables about
    services."""
    meaning: str = ""
    names: tuple[str, ...] = field(init=False)
    known: frozenset[str] = field(init=False)
    """The names of the columns as a set, for lookups."""
    sized: frozenset[str] = field(init=False)
    """The names of the columns whose values may be large."""

    def __post_init__(self) -> None:
        names = tuple(column.name for column in self.columns)
        assert len(set(names)) == len(names), f"{self.name} has a column twice"
        located = {self.id_column, self.service_column, self.key_column} - {None}
        assert located.issubset(names), f"{self.name} lacks one of {located}"
        object.__setattr__(self, "names", names)
        object.__setattr__(self, "known", frozenset(names))
        sized = (c.name for c in self.columns if c.type in (ColumnType.TEXT, ColumnType.BYTES))
        object.__setattr__(self, "sized", frozenset(sized))

    @property
    def partition_key_column(self) -> str | None:
        return PARTITION_KEY if PARTITION_KEY in self.names else None

    def row(self, values: Mapping[str, Any], columns: Iterable[str] | None = None) -> list[Any]:
        """Build a row from values by name, in the order of `columns` or of the whole table.

        Missing values are None.
        """
        assert values.keys() <= self.known, (
            f"{self.name} has no column {sorted(values.keys() - self.known)}"
        )
        return list(map(values.get, self.names if columns is None else columns))

    def ordered(self, names: frozenset[str]) -> tuple[str, ...]:
        """These columns, in the order of the table."""
        return tuple(name for name in self.names if name in names)

    def narrowed(self, rows: list[list[Any]], columns: Iterable[str] | None) -> list[list[Any]]:
        """Reduce the rows to these columns.

        Rows from another release may lack the last columns, which then become None.
        """
        if columns is None:
            return rows
        positions = [self.names.index(name) for name in columns]
        return [[row[at] if at < len(row) else None for at in positions] for row in rows]


PARTITION_KEY: Final = "partition_key"
_COMMON: Final = (
    Column(PARTITION_KEY, ColumnType.UINT64, "The number that decides the row's partition."),
    Column("scope", meaning="The scope of flow control, if there is one."),
    Column("plain_node_id", meaning="The node, such as `N1`."),
    Column("gen_node_id", meaning="The node with its generation, such as `N1:2`."),
)


def columns_of(text: str, like: SqlTable | None = None) -> tuple[Column, ...]:
    """Read the declarations of columns. Without `:type`, a column is a text.

    size:u64  Two spaces, and its meaning.
    old:u32 older  -                         always null
    id scope                                 as in the table `like`, or in `_COMMON`
    """
    declared = {column.name: column for column in (*_COMMON, *(like.columns if like else ()))}
    columns: list[Column] = []
    for line in text.splitlines():
        words, _, meaning = line.strip().partition("  ")
        for name, _, kind in (word.partition(":") for word in words.split()):
            if meaning:
                sentence = None if meaning == "-" else meaning
                declared[name] = Column(name, ColumnType(kind or "text"), sentence)
            elif kind or name not in declared:
                raise ValueError(f"give the column {name} a line with two spaces and its meaning")
            columns.append(declared[name])
    return tuple(columns)


def distinct_names(names: Sequence[str]) -> list[str]:
    """The keys of a result's columns in a JSON object: a second `id` becomes `id:1`."""
    taken, keys = set(names), dict[str, None]()
    for name in names:
        others = (key for number in count(1) if (key := f"{name}:{number}") not in taken)
        key = next(others) if name in keys else name
        keys[key] = None
        taken.add(key)
    return list(keys)


def by_name(tables: Iterable[SqlTable]) -> Mapping[str, SqlTable]:
    """The tables by their names."""
    return {table.name: table for table in tables}
