"""Decides whether the restart of a caller runs a failed callee again.

    Order/place ──sends──▶ Mail/confirm, which has failed
      └─ restarted as ──sends──▶ another invocation     REPEATED
                        ──sends──▶ the same invocation    KEPT: by `--from`, or by its key
                        ──ends without that call          OMITTED

Past restarts are judged by their journals. Two calls correspond if each is the n-th call of the
same handler. A planned restart repeats all calls that it does not keep, except that a call with a
key may be deduplicated. Driven by `roles.admin.call_chains`, which reads journals on demand.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import TypeAlias

from restate_node.protocol.invocation.call_chains import ChainRow, callers, held_back
from restate_node.types.execution.batches import BatchAction

Position: TypeAlias = tuple[str, str, int]
"""Identifies a call: its service, its handler, and its number among the calls to that handler."""


class RestartEffect(Enum):
    """The effect of a caller's restart on one of its callees."""

    REPEATED = auto()
    KEPT = auto()
    OMITTED = auto()
    UNDECIDED = auto()
    """The callee has a key, and the restart has yet to show whether it uses the same one."""


@dataclass(slots=True)
class JournalCalls:
    """The calls and sends in the journal of one invocation."""

    row: ChainRow
    callees: dict[Position, str] = field(default_factory=dict[Position, str])
    positions: dict[str, Position] = field(default_factory=dict[str, Position])
    kept: set[Position] = field(default_factory=set[Position])
    """The calls that the planned restart keeps."""

    @staticmethod
    def of(row: ChainRow, calls: Iterable[tuple[int, str, str]], last_kept: int) -> JournalCalls:
        """Build from rows of `sys_journal`, with `index`, `invoked_id` and `invoked_target`."""
        journal = JournalCalls(row)
        counts = Counter[tuple[str, str]]()
        for index, callee, target in calls:
            service, *_, handler = target.split("/")
            counts[service, handler] += 1
            position = service, handler, counts[service, handler]
            journal.callees[position] = callee
            journal.positions.setdefault(callee, position)
            if index <= last_kept:
                journal.kept.add(position)
        return journal


class JournalNeeded(Exception):
    """Add this invocation to `RestartGraph.journals`, and ask again."""

    def __init__(self, id: str) -> None:
        self.id = id


@dataclass(frozen=True, slots=True)
class RestartGraph:
    """The past and planned restarts in some call chains. All methods may raise JournalNeeded."""

    known: Mapping[str, ChainRow]
    planned: Container[str] = ()
    step: str | None = None
    """Planned restarts keep the entries before this step."""
    journals: dict[str, JournalCalls | None] = field(default_factory=dict[str, JournalCalls | None])
    """The calls in each invocation's journal. None for an invocation that is not retained."""

    def repetition(self, callee: ChainRow) -> RestartEffect:
        """Whether restarts of the callee's callers run the callee again.

        The callers are checked from the nearest up. The first restart that does not keep the callee
        decides.
        """
        path = [callee]
        for above in callers(callee, BatchAction.RESTART, self.known):
            is_restarted = above.restarted_as is not None or above.id in self.planned
            if is_restarted and (found := self._follow(above, path)) is not RestartEffect.KEPT:
                return found
            path.insert(0, above)
        return RestartEffect.KEPT

    def held_back_by(self, callee: ChainRow) -> list[str]:
        """The callers above `callee` that a batch plans to restart, but must leave alone.

        These are the callers from `call_chains.held_back`, unless their restart keeps the call.
        """
        held: list[str] = []
        path = [callee]
        for id in held_back([callee], self.known):
            if id in self.planned and self._follow(self.known[id], path) is not RestartEffect.KEPT:
                held.append(id)
            path.insert(0, self.known[id])
        return held

    def _follow(self, caller: ChainRow, path: Sequence[ChainRow]) -> RestartEffect:
        """Find the effect of restarting `caller` on the callee at the end of the call `path`."""
        if self.step is None and caller.restarted_as is None:
            return _expected(path)
        former = current = caller.id
        for depth, callee in enumerate(path):
            original = self._journal(former)
            position = original and original.positions.get(callee.id)
            latest = self._latest_restart(current)
            if latest is None or position is None:
                return _expected(path[depth:]) if depth else RestartEffect.OMITTED
            if latest.row.id in self.planned and position not in latest.kept:
                return _expected(path[depth:])
            if position not in latest.callees:
                has_ended = latest.row.status == "completed"
                return RestartEffect.OMITTED if has_ended else _expected(path[depth:])
            former = callee.id
            current = latest.callees[position]
            if former in latest.positions:
                return RestartEffect.KEPT
        return RestartEffect.REPEATED

    def _latest_restart(self, id: str) -> JournalCalls | None:
        seen = {id}  # The key of a purged workflow may be used again.
        while (journal := self._journal(id)) and (later := journal.row.restarted_as):
            if later in seen:
                return None
            seen.add(id := later)
        return journal

    def _journal(self, id: str) -> JournalCalls | None:
        if id not in self.journals:
            raise JournalNeeded(id)
        return self.journals[id]


def _expected(path: Sequence[ChainRow]) -> RestartEffect:
    """The expected effect of a restart on calls that are still to be made."""
    may_join = any(row.is_deduplicated for row in path)
    return RestartEffect.UNDECIDED if may_join else RestartEffect.REPEATED
