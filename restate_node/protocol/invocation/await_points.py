"""Decides whether a waiting handler can resume: compares await points with notifications.

    all of [completion 3, first of [signal 17, signal 18]]

    arrived               goes on?
    completion 3          no
    signal 17             yes: the inner race is decided, and the handler may act on that

An SDK resumes user code as soon as any race in its tree is decided, not only the outermost, because
user code may depend on it (a callback, a map). The server must wake the handler in all these cases.
If it wakes a handler too late, the handler hangs. If it wakes it too early, one attempt is wasted,
which suspends again with the remaining awaits. So a decided race anywhere makes a tree runnable; a
complete `All…` only counts within its parent.

A combinator without children counts as complete, except a race, which can have no winner.

Cancellation is a signal like any other here, and SDKs that handle it themselves list it in each
await point. Cancellation and named signals may come more than once. So `known` must leave out those
that the handler has already received: otherwise a handler that cleans up would be woken repeatedly.
The arrival of a cancellation also wakes a handler that does not list it, see `wakes`.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator
from enum import Enum
from itertools import chain, zip_longest
from typing import TypeAlias, TypeVar

from restate_node.types.execution.journal import (
    CANCEL_SIGNAL,
    AwaitPoint,
    Combinator,
    CompletionId,
    NotificationId,
    SignalIndex,
    SignalName,
)


class NotificationState(Enum):
    """Whether a notification has arrived, and with which result."""

    PENDING = "pending"
    SUCCESS = "success"
    """It has arrived with a value or an empty result."""
    FAILURE = "failure"


Known: TypeAlias = Callable[[NotificationId], NotificationState]
_LeafStates: TypeAlias = Callable[[AwaitPoint], Iterator[NotificationState]]
_Leaf = TypeVar("_Leaf", int, str)


class _RaceResolved(Exception):
    """A race is decided somewhere in the tree, so the handler can resume."""


def is_runnable(point: AwaitPoint, known: Known) -> bool:
    """Whether the handler can resume with the known notifications."""
    return _is_decided(point, lambda node: map(known, _leaves(node)))


def wakes(point: AwaitPoint, arrived: NotificationId, known: Known) -> bool:
    """Whether a notification that has just arrived ends the wait. `known` already includes it.

    The point MUST not have been runnable before. Then no other leaf decides a race, so each node is
    searched only up to its first pending leaf.
    """

    def up_to_pending(node: AwaitPoint) -> Iterator[NotificationState]:
        for state in map(known, chain(_outwards(node, arrived), _leaves(node))):
            yield state
            if state is NotificationState.PENDING:
                return

    return arrived == SignalIndex(CANCEL_SIGNAL) or _is_decided(point, up_to_pending)


def is_hopeless(point: AwaitPoint) -> bool:
    """Whether the wait can never end: it awaits nothing, or a race without children."""
    waits_for_nothing = next(notifications(point), None) is None
    return waits_for_nothing or not is_runnable(point, lambda _: NotificationState.SUCCESS)


def still_awaited(point: AwaitPoint, known: Known) -> AwaitPoint:
    """The await point without the notifications that have arrived."""
    return AwaitPoint(
        tuple(
            one
            for one in point.completions
            if known(CompletionId(one)) is NotificationState.PENDING
        ),
        tuple(one for one in point.signals if known(SignalIndex(one)) is NotificationState.PENDING),
        tuple(
            one
            for one in point.named_signals
            if known(SignalName(one)) is NotificationState.PENDING
        ),
        tuple(still_awaited(nested, known) for nested in point.nested),
        point.combinator,
    )


def notifications(point: AwaitPoint) -> Iterator[NotificationId]:
    """All awaited notifications, in the order of the tree."""
    yield from _leaves(point)
    for nested in point.nested:
        yield from notifications(nested)


def _leaves(point: AwaitPoint) -> Iterator[NotificationId]:
    yield from map(CompletionId, point.completions)
    yield from map(SignalIndex, point.signals)
    yield from map(SignalName, point.named_signals)


def _outwards(point: AwaitPoint, start: NotificationId) -> Iterator[NotificationId]:
    """The node's leaves of one kind, from `start` to both sides. Nothing if it lacks `start`.

    In any order of arrival, a search from there finds a pending one after about log n look-ups on
    average. A search from the first leaf would need n.
    """
    match start:
        case CompletionId(number):
            return map(CompletionId, _around(point.completions, number))
        case SignalIndex(number):
            return map(SignalIndex, _around(point.signals, number))
        case SignalName(name):
            return map(SignalName, _around(point.named_signals, name))


def _around(values: tuple[_Leaf, ...], start: _Leaf) -> Iterator[_Leaf]:
    at = bisect_left(values, start)  # Most SDKs list their calls in order.
    if values[at : at + 1] != (start,):
        if start not in values:
            return
        at = values.index(start)
    for pair in zip_longest(range(at, -1, -1), range(at + 1, len(values))):
        yield from (values[index] for index in pair if index is not None)


def _is_decided(point: AwaitPoint, leaves: _LeafStates) -> bool:
    try:
        return _state(point, leaves) is not NotificationState.PENDING
    except _RaceResolved:
        return True


def _state(point: AwaitPoint, leaves: _LeafStates) -> NotificationState:
    children = {*leaves(point), *(_state(nested, leaves) for nested in point.nested)}
    if children & _DECIDES[point.combinator]:
        raise _RaceResolved
    if NotificationState.PENDING in children or point.combinator is Combinator.FIRST_COMPLETED:
        return NotificationState.PENDING
    if point.combinator is Combinator.FIRST_SUCCEEDED_OR_ALL_FAILED:
        return NotificationState.FAILURE
    return NotificationState.SUCCESS


_DECIDES: dict[Combinator, set[NotificationState]] = {
    Combinator.FIRST_COMPLETED: {NotificationState.SUCCESS, NotificationState.FAILURE},
    Combinator.ALL_COMPLETED: set(),
    Combinator.FIRST_SUCCEEDED_OR_ALL_FAILED: {NotificationState.SUCCESS},
    Combinator.ALL_SUCCEEDED_OR_FIRST_FAILED: {NotificationState.FAILURE},
}
"""The results of a child that decide a race at once."""
