"""The interfaces of the row sources that a query reads.

    table + restriction ─▶ RowSource.open ─▶ RowScan ─▶ some rows, some rows, …, None

A restriction says which columns the reader looks at, and which values certain columns must have. A
source may use it to read less, and MUST still give out every row that meets it; rows that do not
meet it are dropped by the reader.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Protocol

import msgspec

from restate_node.types.messages.invocations import Reading
from restate_node.types.sql_table import SqlTable


@dataclass(frozen=True, slots=True)
class Times:
    """A range of times in milliseconds since 1970, with both ends included.

    An end that is None allows any time, and also rows without a time.
    """

    first_ms: int | None = None
    last_ms: int | None = None


@dataclass(frozen=True, slots=True)
class Restriction:
    """The values that columns can have in matching rows. None allows any value."""

    ids: frozenset[str] | None = None
    services: frozenset[str] | None = None
    keys: frozenset[str] | None = None
    partition_keys: frozenset[int] | None = None
    statuses: frozenset[str] | None = None
    """The statuses of invocations, as the table spells them."""
    handlers: frozenset[str] | None = None
    has_failed: bool | None = None
    """False selects all invocations that have not failed, including unfinished ones."""
    deployments: frozenset[str] | None = None
    """The deployments to which completed invocations were pinned."""
    created: Times = Times()
    ended: Times = Times()
    columns: frozenset[str] | None = None
    """The columns that the reader uses; None means all."""
    reading: Reading = Reading.BY_KEY
    """How the rows are read: in which order, or only counted."""
    first: int = 0
    """How many rows the reader probably takes before it ends the scan; 0: all."""
    with_ties: bool = True
    """Whether the reader also needs all rows that have the same time as the last wanted row."""
    scopes: frozenset[str] | None = None
    is_unscoped: bool = False
    """Only rows outside of all scopes count."""
    key_prefix: str = ""
    indexes: tuple[tuple[int, int], ...] | None = None
    """The positions in a journal, as ascending ranges `[start, end)`."""
    texts: tuple[tuple[str, tuple[str, ...]], ...] = ()
    """The further columns of text, with their values."""
    targets: tuple[str, ...] = ()
    """Patterns of `like`, of which the target of an invocation matches one."""

    @property
    def is_of_one_object(self) -> bool:
        """Whether service, key and scope each have one value."""
        services, keys, scopes = (len(of or ()) for of in (self.services, self.keys, self.scopes))
        return services == keys == 1 and (self.is_unscoped or scopes == 1)


class RowsUnavailable(Exception):
    """A part of the rows cannot be read now. The message says why; try again later."""


class OnlyByKey(Exception):
    """The rows cannot be read as `Restriction.reading` says. Begin again, and read them by key."""


@contextmanager
def unless_it_fails() -> Generator[None]:
    """Suppress the exceptions of an optional shortcut, so the caller continues without it.

    Only RowsUnavailable is raised, because the slower way needs the same partitions.
    """
    try:
        yield
    except RowsUnavailable:
        raise
    except Exception:
        return


class MissingNode(msgspec.Struct, frozen=True):
    """A node whose rows are not in the answer, and why."""

    node: str
    reason: str


class RowScan(Protocol):
    """One pass over a table."""

    @property
    def is_narrow(self) -> bool:
        """Whether rows have only the restriction's columns, in table order, instead of all."""
        ...

    @property
    def missing(self) -> Sequence[MissingNode]:
        """The unreachable nodes, if the scan tolerates them. Complete at the end of the scan."""
        ...

    async def next_rows(self) -> list[list[Any]] | None:
        """At least one row, or None at the end. Raises RowsUnavailable, OnlyByKey.

        Cancellation ends the scan: it MUST NOT be used afterwards.
        """
        ...

    def close(self) -> None:
        """End the scan. The reader has passed on the last rows and needs no more. Idempotent."""
        ...


class RowSource(Protocol):
    """The rows of all tables of a catalog."""

    def open(self, table: SqlTable, restriction: Restriction) -> RowScan:
        """Begin a scan of the table. Raises RowsUnavailable.

        It MUST raise OnlyByKey if it cannot read the rows as the restriction says.
        """
        ...


class InMemoryScan:
    """A scan of rows that are in memory already."""

    missing: Sequence[MissingNode] = ()
    is_narrow = False

    def __init__(self, rows: list[list[Any]]) -> None:
        self._rows = rows

    async def next_rows(self) -> list[list[Any]] | None:
        rows, self._rows = self._rows, []
        return rows or None

    def close(self) -> None:
        self._rows = []
