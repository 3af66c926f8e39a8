"""P4: a journal only grows. An entry never changes, on any replica, and a replay sends a handler
the entries that it wrote.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import History
from restate_node.sim.history.invocations import EntryDeleted, EntryWritten, ReplayDiverged

Position = tuple[int, str, int]
"""The position of a journal entry: partition, invocation and index."""
Writes = dict[int, list[EntryWritten]]
"""The writes of entries, by LSN."""


def find(history: History) -> Iterator[str]:
    """Find entries that have changed.

    A replica that applies a record again must write the same entry. A deleted journal may start
    again.
    """
    written: dict[Position, Writes] = {}
    forgotten: dict[Position, set[int]] = {}
    for event in history.events:
        match event:
            case EntryWritten():
                position = (event.partition, event.invocation, event.index)
                written.setdefault(position, {}).setdefault(event.lsn, []).append(event)
            case EntryDeleted():
                position = (event.partition, event.invocation, event.index)
                forgotten.setdefault(position, set()).add(event.lsn)
            case ReplayDiverged():
                yield f"{event.invocation} at {event.at:.3f}s: {event.text}"
            case _:
                pass
    for position, writes in written.items():
        yield from _conflicts(position, writes, sorted(forgotten.get(position, ())))


def _conflicts(position: Position, writes: Writes, forgotten: list[int]) -> Iterator[str]:
    name = f"partition {position[0]}: entry {position[2]} of {position[1]}"
    former: EntryWritten | None = None
    for lsn in sorted(writes):
        first = writes[lsn][0]
        for other in writes[lsn]:
            if other.digest != first.digest:
                yield (
                    f"{name} is {first.digest} on {first.node} and {other.digest} on "
                    f"{other.node}, by LSN {lsn}"
                )
        if former is not None and not any(former.lsn <= gone <= lsn for gone in forgotten):
            yield (
                f"{name} was written at LSN {former.lsn} ({former.digest}, on {former.node}) and "
                f"again at LSN {lsn} ({first.digest}, on {first.node})"
            )
        former = first


CHECKER = Checker("P4", "an entry of a journal is written once and never changes", find)
