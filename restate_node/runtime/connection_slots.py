"""Decides which connections stay open on a port that has a limited number of slots.

    take ─▶ idle ─── work ──▶ busy ─▶ leave
             ▲ └── rest ◀──────┘
             └ the first of these gives its slot when all are taken

A client that waits for a response never loses its connection, however long that takes. Clients that
are silent, idle, or have sent half a request cannot keep others out. The clients of a pool expect
that an idle connection ends, and open another one.

Driven by the servers in `runtime/real`.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from typing import Generic, TypeVar

Connection = TypeVar("Connection", bound=Hashable)


class ConnectionSlots(Generic[Connection]):
    """Tracks the open connections of one kind, busy or idle. Each update takes constant time."""

    def __init__(self, slots_max: int) -> None:
        assert slots_max > 0
        self._slots_max = slots_max
        self._idle: dict[Connection, None] = {}
        """The idle connections, the longest idle first."""
        self._busy: dict[Connection, None] = {}

    def __len__(self) -> int:
        return len(self._idle) + len(self._busy)

    def __iter__(self) -> Iterator[Connection]:
        yield from (*self._idle, *self._busy)

    @property
    def is_crowded(self) -> bool:
        """Whether there are more connections than slots, because none could be closed."""
        return len(self._idle) + len(self._busy) > self._slots_max

    def take(self, connection: Connection) -> Connection | None:
        """Admit a new, idle connection.

        If all slots are taken, returns the longest idle connection, which the caller must close.
        """
        longest = next(iter(self._idle), None) if len(self) >= self._slots_max else None
        if longest is not None:
            self.leave(longest)
        self._idle[connection] = None
        return longest

    def work(self, connection: Connection) -> None:
        """Note that the connection has sent a request."""
        if connection in self._idle:
            del self._idle[connection]
            self._busy[connection] = None

    def rest(self, connection: Connection) -> None:
        """Note that all requests of the connection are answered."""
        if connection in self._busy:
            del self._busy[connection]
            self._idle[connection] = None

    def leave(self, connection: Connection) -> None:
        """Free the slot of a connection that was closed or handed over. Idempotent."""
        self._idle.pop(connection, None)
        self._busy.pop(connection, None)
