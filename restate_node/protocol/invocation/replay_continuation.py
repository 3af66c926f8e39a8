"""Decides whether code that has replayed all entries then does what the invocation does now.

Awakeables and signals have no command, so a journal does not show that a handler waits for one.
The partition knows it while the invocation waits. Otherwise a replay against the code of its own
deployment tells. If that code is gone, the journal is checked as it was at its last wait.

    the invocation    the code: waits     goes on      ends         raises
    waits             for the same: fits  not proven   mismatch       mismatch
    goes on           not proven          fits         not proven   mismatch
    ends              not proven          fits         fits         mismatch
    raises            not proven          fits         fits         fits

Driven by `roles.admin.replay.replayer`, with the results of `replay`.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from typing import Final, TypeAlias

from msgspec.structs import replace

from restate_node.protocol.invocation.await_points import notifications
from restate_node.types.execution.journal import (
    CANCEL_SIGNAL,
    AwaitPoint,
    MessageType,
    NotificationId,
    SignalIndex,
)
from restate_node.types.execution.replays import (
    InconclusiveReason,
    Journal,
    Mismatch,
    MismatchCause,
    not_proven,
)


class Continuation(Enum):
    """What replayed code does after the last entry of the journal."""

    ON = auto()
    """The code issues a further command."""
    OUT = auto()
    """The code returns, or raises a terminal error. SDKs do not say which."""
    INTO_STEP = auto()
    """The code waits for a recorded step that has no result."""


@dataclass(frozen=True, slots=True)
class RetryableFailure:
    """The code raises an error that is not terminal."""

    mismatch: Mismatch


Ending: TypeAlias = Continuation | RetryableFailure | AwaitPoint

OTHER_WAIT: Final = Mismatch(
    MismatchCause.WAITS, "the code waits for something else than the invocation does"
)
_ENDS: Final = Mismatch(MismatchCause.DIFFERS, "the code ends where the invocation waits")
_MAY_END: Final = not_proven(
    InconclusiveReason.END, "the code ends after the last entry, and the old may not"
)
_MAY_WAIT: Final = not_proven(
    InconclusiveReason.WAIT, "the code waits, and the old may wait for something else"
)
_MAY_GO_ON: Final = not_proven(
    InconclusiveReason.WAIT, "the code goes on, and the old may wait there"
)


def by_record(journal: Journal, new: Ending) -> Mismatch | None:
    """Compare the new code's ending with the invocation's recorded state. None if the code fits."""
    old = journal.awaiting
    if old is not None:
        if isinstance(new, AwaitPoint) and _awaited(old).isdisjoint(_awaited(new)):
            # Tasks of one handler wait apart, and the SDK reports any one of them.
            return None if _shape(old) == _shape(new) else _MAY_WAIT
        return compared(old, new)
    if isinstance(new, RetryableFailure):
        if journal.is_failing or journal.paused_by is not None:
            text = "the code raises an error after the last entry, as the old may do"
            return not_proven(InconclusiveReason.END, text, new.mismatch.detail)
        return new.mismatch
    if isinstance(new, AwaitPoint):
        return _MAY_WAIT
    return {Continuation.ON: _MAY_GO_ON, Continuation.OUT: _MAY_END, Continuation.INTO_STEP: None}[
        new
    ]


def at_last_wait(journal: Journal) -> Journal | None:
    """The journal as it was during the handler's last wait. None if that wait is unknown.

    The notifications that ended the wait are left out. The handler has recorded nothing since then.
    So code that could have taken over during the wait can also do so now.
    """
    if (wait := journal.last_wait) is None:
        return None
    entries = tuple(entry for at, entry in enumerate(journal.entries) if at not in wait.arrived)
    was_in_step = any(journal.entries[at].kind == MessageType.RUN_COMPLETION for at in wait.arrived)
    awaiting = None if was_in_step else wait.point
    return replace(journal, entries=entries, awaiting=awaiting, last_wait=None)


def compared(old: Ending, new: Ending) -> Mismatch | None:
    """Compare how the old and the new code continue after the journal.

    None if the new code fits.
    """
    if isinstance(new, RetryableFailure):
        return None if isinstance(old, RetryableFailure) else new.mismatch
    if isinstance(new, AwaitPoint):
        if not isinstance(old, AwaitPoint):
            return _MAY_WAIT
        if _awaited(old) != _awaited(new):
            return OTHER_WAIT
        return None if _shape(old) == _shape(new) else _MAY_WAIT
    if old is new or isinstance(old, RetryableFailure):
        return None
    if new is Continuation.OUT:
        return _MAY_END if old is Continuation.ON else _ENDS
    return _MAY_GO_ON if isinstance(old, AwaitPoint) or old is Continuation.INTO_STEP else None


def _awaited(point: AwaitPoint) -> set[NotificationId]:
    """The awaited notifications, without the cancellation, which SDKs add to each wait."""
    return set(notifications(point)) - {SignalIndex(CANCEL_SIGNAL)}


def _shape(point: AwaitPoint) -> object:
    """Normalize an await point for comparison.

    The order of children is ignored, and combinators with one child or none are dropped.
    """
    own = AwaitPoint(point.completions, point.signals, point.named_signals)
    children: set[object] = {*_awaited(own), *map(_shape, point.nested)} - {None}
    if len(children) > 1:
        return point.combinator, frozenset(children)
    return next(iter(children), None)
