"""Events of a history about flow control. See `history`.

Only the first replica that applies a record reports them, so they are in the order of each log.
"""

from __future__ import annotations

from typing import Literal, TypeAlias

from restate_node.sim.history.events import Event, Line, PartitionEvent

Standing: TypeAlias = Literal["waits", "returns", "runs", "backs off", "is suspended", "is away"]


class RuleApplied(Event, frozen=True):
    """A partition applies a rule from now on, or no longer."""

    partition: int
    pattern: str
    exists: bool = True
    concurrency: int | None = None
    per_second: int | None = None
    burst: int = 1

    def line(self) -> Line:
        limits = f"{self.concurrency} at once, {self.per_second} a second"
        what = f"{self.pattern}: {limits if self.exists else 'deleted'}"
        return f"partition {self.partition}", "rule", what


class QueueStateChanged(Event, frozen=True):
    """An invocation in a scope begins to wait for concurrency slots, gets them, or leaves."""

    partition: int
    record_ms: int
    invocation: str
    path: tuple[str, ...]
    """The invocation's scope, and the levels of its limit key."""
    standing: Standing

    def line(self) -> Line:
        what = f"{self.invocation} in {'/'.join(self.path)} {self.standing}"
        return f"partition {self.partition}", "queue", what


class StartsDeferred(PartitionEvent, frozen=True):
    """The scheduler leaves its next starts to a timer that is due at once, or that timer fires."""

    is_deferred: bool

    def line(self) -> Line:
        return self._line("queue", "starts follow" if self.is_deferred else "starts go on")
