"""Suspends a handler that only waits, if another invocation waits for its slot of a scope.

Otherwise callers could hold all slots that their callees need. `preemption` does the same for the
slots of a worker.

Only a counter that is full, and for which somebody waits, is polled. The scheduler names such
counters in the effect `SlotAwaited`.
"""

from __future__ import annotations

from typing import Final, Protocol, TypeAlias

from restate_node.protocol.partition.flow.wait_reasons import is_slot_awaited
from restate_node.protocol.partition.rows.tables import TableReader
from restate_node.runtime.timeouts import Timeouts

POLL_S: Final = 0.1
IDLE_S: Final = 2.0
"""How long a handler must have waited before it loses its slot. A suspension costs a replay, and
under a rate a token, so the handler gets time for an answer from elsewhere."""
SUSPENDED_AT_ONCE_MAX: Final = 64

_Path: TypeAlias = tuple[str, ...]


class SlotHolder(Protocol):
    """An attempt whose invocation holds slots of a scope."""

    calls_own_scope: bool
    """Whether the attempt has made a call in its scope, which may be the one that waits."""

    def is_blocked(self, for_s: float) -> bool: ...

    def suspend(self) -> None: ...


class SlotPreemption:
    """Knows the attempts in scopes, and suspends those in the way, during one leadership term."""

    def __init__(self, store: TableReader, timeouts: Timeouts) -> None:
        self._store = store
        self._timeouts = timeouts
        self._holders: dict[_Path, dict[SlotHolder, None]] = {}
        """The attempts that count on each level."""
        self._polled: dict[_Path, None] = {}
        self._is_closed = False

    def add(self, holder: SlotHolder, path: _Path) -> None:
        """Watch an attempt with this scope and these levels of a limit key, until `remove`."""
        for level in _levels(path):
            self._holders.setdefault(level, {})[holder] = None
            self.awaited(level)  # The effect may have come before the attempt, or to another term.

    def remove(self, holder: SlotHolder, path: _Path) -> None:
        for level in _levels(path):
            del self._holders[level][holder]
            if not self._holders[level]:
                del self._holders[level]

    def awaited(self, level: _Path) -> None:
        """Poll the holders of this counter's slots, for as long as somebody waits for one."""
        if level in self._holders and not self._is_closed:
            if not self._polled:
                self._timeouts.set(POLL_S, self._poll)
            self._polled[level] = None

    def close(self) -> None:
        """Poll no more. Kept attempts outlive the term, but the store may not. Idempotent."""
        self._is_closed = True
        self._timeouts.cancel(self._poll)

    def _poll(self) -> None:
        levels, self._polled = self._polled, {}
        left = SUSPENDED_AT_ONCE_MAX
        for level in levels:
            if level not in self._holders or not is_slot_awaited(self._store, level):
                continue
            self.awaited(level)
            for holder in list(self._holders[level]):
                if left and holder.is_blocked(POLL_S / 2 if holder.calls_own_scope else IDLE_S):
                    holder.suspend()
                    left -= 1


def _levels(path: _Path) -> list[_Path]:
    return [path[:depth] for depth in range(1, len(path) + 1)]
