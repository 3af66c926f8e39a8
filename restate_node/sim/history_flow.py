"""Events of a history about flow control. See `history`.

Only the first replica that applies a record reports them, so they are in the order of each log.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal, TypeAlias

from restate_node.sim.history import Event

Standing: TypeAlias = Literal["waits", "returns", "runs", "is away"]


@dataclass(frozen=True, slots=True)
class RuleApplied(Event):
    """A partition applies a rule from now on, or no longer."""

    partition: int
    pattern: str
    exists: bool = True
    concurrency: int | None = None
    per_second: int | None = None
    burst: int = 1


@dataclass(frozen=True, slots=True)
class StandingChanged(Event):
    """An invocation in a scope begins to wait for slots, gets them, or does neither any more."""

    partition: int
    record_ms: int
    invocation: str
    path: tuple[str, ...]
    """Its scope, and the levels of its limit key."""
    standing: Standing
