"""Decisions of the control plane, kept to explain the current state to operators.

Each component keeps a limited number of its own decisions in memory. Their results are in the
metadata store.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from types import MappingProxyType

DECISION_EVENTS_MAX = 1000
"""Maximum number of decisions that one component keeps."""


@dataclass(frozen=True, slots=True)
class DecisionEvent:
    """One decision that took effect: its inputs, its result, and the alternatives."""

    at_ms: int
    decision: str
    reason: str
    inputs: Mapping[str, str] = field(default_factory=lambda: MappingProxyType({}))
    alternatives: tuple[str, ...] = ()
    """The alternatives that were not chosen, each with the reason against it."""
