"""How the columns of a table follow from its stored rows. All tables are read in this way.

    KEY ───▶ invocation ─┬────────────▶ id
    VALUE ───────────────┴▶ record ─┬─▶ created_at
                                    └─▶ target

A *field* is a function of other fields, and a column is a field with a name. A `RowBatch` computes
a field at its first use, for all its rows at once. So a query decodes only what its columns need,
each thing once, and a scan reads only keys if no column needs `VALUE`.

The modules `*_rows` declare the fields. `introspection` and `invocation_lists` read the batches.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain, compress, repeat
from operator import methodcaller
from typing import Any, Final, Generic, TypeAlias, TypeVar

from restate_node.protocol.partition.rows.tables import KIND_BYTES
from restate_node.roles.worker.queries.partition_view import PartitionView
from restate_node.types.execution.invocations import (
    RAW_ID_BYTES,
    RawInvocationId,
    id_text,
    partition_key_of_id,
)
from restate_node.types.sql_table import SqlTable

Value = TypeVar("Value")
Present = TypeVar("Present")
Result = TypeVar("Result")


class Field(Generic[Value]):
    """A value that each row has. `compute` gets one list for each input, and none is empty."""

    __slots__ = ("compute", "inputs", "sources")

    def __init__(self, compute: Callable[..., Iterable[Value]], *inputs: Field[Any]) -> None:
        self.compute = compute
        self.inputs = inputs
        self.sources: set[Field[Any]] = {self}.union(*(one.sources for one in inputs))
        """All fields that are computed for this one."""

    def map(self, function: Callable[[Value], Result]) -> Field[Result]:
        """The field that this function computes, row by row."""
        return combine(function, self)

    def map_present(
        self: Field[Present | None], function: Callable[[Present], Result]
    ) -> Field[Result | None]:
        """Like `map`, but None stays None."""
        return self.map(lambda value: None if value is None else function(value))


def combine(function: Callable[..., Value], *inputs: Field[Any]) -> Field[Value]:
    """The field that a function of several fields computes, row by row."""
    return Field(partial(map, function), *inputs)


def constant(value: Value) -> Field[Value]:
    """The field that has this value in each row."""
    return KEY.map(lambda _: value)


def unpack(field: Field[Mapping[str, Any]], names: Iterable[str]) -> Columns:
    """Columns that are computed together, as a mapping. A missing name is null."""
    return {name: field.map(methodcaller("get", name)) for name in names}


Columns: TypeAlias = Mapping[str, Field[Any]]

VIEW: Final = Field[PartitionView](list)
KEY: Final = Field[bytes](list)
VALUE: Final = Field[bytes](list)
"""The three fields with which a batch begins."""

INVOCATION_ID: Final = KEY.map(
    lambda key: RawInvocationId(key[KIND_BYTES : KIND_BYTES + RAW_ID_BYTES])
)
"""The invocation under whose id a row is stored."""
ID_COLUMNS: Final[Columns] = {
    "partition_key": INVOCATION_ID.map(partition_key_of_id),
    "id": INVOCATION_ID.map(id_text),
}


class RowBatch:
    """Some stored rows, and those of their fields that are computed."""

    __slots__ = ("_computed",)

    def __init__(self, computed: dict[Field[Any], list[Any]]) -> None:
        self._computed = computed

    @staticmethod
    def of(view: PartitionView, stored: Sequence[tuple[bytes, bytes]]) -> RowBatch:
        """The batch of these keys and values."""
        keys, values = [key for key, _ in stored], [value for _, value in stored]
        return RowBatch({VIEW: [view] * len(stored), KEY: keys, VALUE: values})

    def __len__(self) -> int:
        return len(self._computed[KEY])

    def __getitem__(self, field: Field[Value]) -> list[Value]:
        """The value of each row. Raises CorruptTable, UnsupportedFormat."""
        if (values := self._computed.get(field)) is None:
            values = list(field.compute(*map(self.__getitem__, field.inputs))) if self else []
            self._computed[field] = values
        return values

    def first(self, count: int) -> RowBatch:
        """The first rows."""
        if count >= len(self):
            return self
        return RowBatch({field: values[:count] for field, values in self._computed.items()})

    def where(self, conditions: Iterable[object]) -> RowBatch:
        """The rows whose condition is true."""
        if all(kept := list(conditions)):
            return self
        return RowBatch({one: list(compress(of, kept)) for one, of in self._computed.items()})


@dataclass(frozen=True, slots=True)
class TableLayout:
    """How the rows of one SQL table are stored: under an invocation id or under an owner."""

    table: SqlTable
    prefix: bytes
    columns: Columns
    """A column of the table that is missing here is always null."""
    by_invocation: bool = True
    is_row: Field[Any] | None = None
    """False for a stored row that the table leaves out."""
    contents: frozenset[str] = frozenset()
    """The columns that need the pieces of a large value."""
    verbatim: frozenset[str] = frozenset()
    """The columns whose text is part of the stored row, so a filter can skip rows undecoded."""

    def needs_values(self, names: Iterable[str]) -> bool:
        """Whether the keys of the stored rows are not sufficient for these columns."""
        fields = (self.is_row, *map(self.columns.get, names))
        return any(field is not None and VALUE in field.sources for field in fields)

    def text_filters(self, texts: Iterable[tuple[str, Iterable[str]]]) -> dict[str, set[str]]:
        """Those of `ReadRows.texts` that `select` can apply. Large values are read later."""
        names = self.columns.keys() - self.contents
        return {name: set(values) for name, values in texts if name in names}

    def select(self, batch: RowBatch, filters: Mapping[str, Collection[str]]) -> RowBatch:
        """The rows of the table in which each of these columns has one of the given values."""
        for name in self.verbatim.intersection(filters):
            if len(filters[name]) == 1:
                [text] = map(str.encode, filters[name])
                batch = batch.where([row.find(text) >= 0 for row in batch[VALUE]])
        if self.is_row is not None:
            batch = batch.where(batch[self.is_row])
        for name, allowed in filters.items():
            batch = batch.where(map(allowed.__contains__, batch[self.columns[name]]))
        return batch

    def rows(self, batch: RowBatch, names: Sequence[str] | None) -> list[list[Any]]:
        """The rows with these columns, or with all."""
        fields = map(self.columns.get, self.table.names if names is None else names)
        columns = [repeat(None, len(batch)) if one is None else batch[one] for one in fields]
        if not columns:
            return [[] for _ in batch[KEY]]
        return list(map(list, zip(*columns, strict=True)))

    def size_bytes(self, batch: RowBatch, names: Iterable[str]) -> int:
        """About how large the texts and bytes in these columns are."""
        fields = (self.columns.get(name) for name in self.table.sized.intersection(names))
        cells = chain.from_iterable(batch[field] for field in fields if field is not None)
        return sum([len(cell) for cell in cells if cell])
