"""P11: only a running invocation has effects. After its end it writes nothing more to its journal
or to the state of its object. A paused or suspended one writes nothing until it runs again,
whatever its handler still sends.

The stages are those that replicas wrote, in the order of the log. All replicas see the same stages,
but a single replica may not see all of them.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from dataclasses import dataclass, field

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import History
from restate_node.sim.history.invocations import EntryWritten, ObjectWritten, StageReached

RUNS = "INVOKED"

Name = tuple[int, str]
"""Names an invocation by its partition and its id."""


@dataclass(slots=True)
class StageHistory:
    """The stages of one invocation, by the LSN of the record that caused each."""

    by_lsn: dict[int, StageReached] = field(default_factory=dict[int, StageReached])
    _lsns: list[int] = field(default_factory=list[int])

    def before(self, lsn: int) -> StageReached | None:
        """The last stage that the invocation has reached before the record at `lsn`."""
        if len(self._lsns) != len(self.by_lsn):
            self._lsns = sorted(self.by_lsn)
        index = bisect_left(self._lsns, lsn)
        return self.by_lsn[self._lsns[index - 1]] if index else None


def find(history: History) -> Iterator[str]:
    stages: dict[Name, StageHistory] = {}
    for event in history.of(StageReached):
        known = stages.setdefault((event.partition, event.invocation), StageHistory())
        # If one record caused several stages, the last one counts.
        known.by_lsn[event.lsn] = event
    reported: set[tuple[int, int]] = set()
    for event in history.events:
        match event:
            case EntryWritten(index=index, is_command=True) if index > 0:
                name, what = event.invocation, f"entry {index} of its journal"
            case ObjectWritten():
                name, what = event.writer, f"state of {event.object}"
            case _:
                continue
        where = stages.get((event.partition, name))
        found = None if where is None else where.before(event.lsn)
        if found is None or found.stage == RUNS or (event.partition, event.lsn) in reported:
            continue
        reported.add((event.partition, event.lsn))
        yield (
            f"partition {event.partition}: {name} wrote {what} at LSN {event.lsn}, but was "
            f"{found.stage.lower()} since LSN {found.lsn} (on {found.node})"
        )


CHECKER = Checker("P11", "an invocation that has ended, is paused or suspended does nothing", find)
