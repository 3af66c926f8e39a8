"""Counts and splits the *actions* of an attempt, for `action-throttling`.

An action is one message of the SDK: an entry for the journal, a hint at what the handler awaits, or
the end of the attempt.

Driven by `roles.worker.invoker.action_gate`.
"""

from __future__ import annotations

from msgspec.structs import replace

from restate_node.protocol.invocation.session import EntriesProposed, SessionEvent
from restate_node.types.execution.journal import MessageType


def count_actions(events: list[SessionEvent]) -> int:
    """How many actions the events have."""
    return sum(map(_count, events))


def begins_step(events: list[SessionEvent]) -> bool:
    """Whether the first action says that the SDK has begun a step."""
    first = events[0]
    entries = first.entries if isinstance(first, EntriesProposed) else ()
    return bool(entries) and entries[0].kind == MessageType.RUN_COMMAND


def split_actions(
    events: list[SessionEvent], count: int
) -> tuple[list[SessionEvent], list[SessionEvent]]:
    """Split the events in two: the first `count` actions, and the rest.

    If a batch of entries is split, its second part gets all requests for acknowledgement.
    """
    for index, event in enumerate(events):
        if count == 0:
            return events[:index], events[index:]
        if count < _count(event):
            assert isinstance(event, EntriesProposed), "only a batch has several actions"
            first = EntriesProposed(event.entries[:count], [], event.has_lost_text)
            second = replace(event, entries=event.entries[count:])
            return [*events[:index], first], [second, *events[index + 1 :]]
        count -= _count(event)
    return events, []


def _count(event: SessionEvent) -> int:
    return len(event.entries) if isinstance(event, EntriesProposed) else 1
