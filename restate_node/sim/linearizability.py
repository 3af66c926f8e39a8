"""Checks that the history of a register is linearizable (invariants M5 and P5).

Clients call at one time and get the result at another. A history is linearizable if every operation
can have one instant between the two at which it took effect, such that the results are those of a
plain variable. The idea of the search is Wing and Gong's, with Lowe's refinements:
decide operations only when a return forces it, remember configurations, and treat every key alone
(a history is linearizable iff each key's is).

    a configuration = (state, operations that took effect but have not returned)

    on a call     the operation is open: it may take effect from now on
    on a return   every configuration tries all orders of open operations that end with this one
                  having taken effect with the result its client saw; those that cannot are
                  dropped; none left: violation, and this return is where the history broke

An operation without a return (timeout, killed client) stays open until the end: it may take effect
late, or never. If the search tried them in every place, twenty of them would make a million
configurations. Two rules keep the number low. *Unseen, unneeded*: if the next operation overwrites
its effect, it may as well not have happened. So the search tries it only directly before an
operation that needs it. *Later is as good*: a configuration that such operations can still produce
from another one is not kept separately. Unanswered reads contain no information and are left out.

The search is exponential in the number of operations that are open at once. Beyond
`configurations_max` it returns UNDECIDED, which never counts as a success. It shares no code with
the product. Workloads pass their histories to it after a run.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import TypeAlias, assert_never

Value: TypeAlias = Hashable

CONFIGURATIONS_MAX = 50_000


@dataclass(frozen=True, slots=True)
class Write:
    """Set the value. Its result carries no information."""

    value: Value


@dataclass(frozen=True, slots=True)
class Read:
    """The result is the value."""


@dataclass(frozen=True, slots=True)
class CompareAndSwap:
    """Set the register to `value` if it holds `expected`. The result is whether it did."""

    expected: Value
    value: Value


Request: TypeAlias = Write | Read | CompareAndSwap


@dataclass(frozen=True, slots=True)
class Operation:
    """One operation of a client, with its result. Leave out operations that certainly failed."""

    key: str
    request: Request
    called_at: float
    returned_at: float | None = None
    """None: the client got no result; the operation may take effect at any time after the call."""
    result: Value = None

    def __post_init__(self) -> None:
        assert self.returned_at is None or self.returned_at >= self.called_at


class Verdict(Enum):
    LINEARIZABLE = "linearizable"
    VIOLATION = "violation"
    UNDECIDED = "undecided"
    """Too many operations at once for the limit: use fewer clients or more keys."""


@dataclass(frozen=True, slots=True)
class KeyResult:
    """The linearizability verdict for one key. The search ended at the return of `operation`."""

    key: str
    verdict: Verdict
    operation: Operation | None = None
    states: tuple[Value, ...] = ()
    """Values the register may have had just before a violation."""

    def __str__(self) -> str:
        if self.operation is None:
            return f"{self.key}: {self.verdict.value}"
        return (
            f"{self.key}: {self.verdict.value} at {self.operation}; "
            f"the value may have been one of {list(self.states)}"
        )


def check(
    history: Iterable[Operation],
    initial: Value = None,
    configurations_max: int = CONFIGURATIONS_MAX,
) -> list[KeyResult]:
    """Check each key of a history for linearizability. All registers start as `initial`.

    Returns one result per key, in order of first appearance.
    """
    keys: dict[str, list[Operation]] = {}
    for operation in history:
        keys.setdefault(operation.key, []).append(operation)
    return [
        check_register(key, operations, initial, configurations_max)
        for key, operations in keys.items()
    ]


def violations(findings: Iterable[KeyResult]) -> list[KeyResult]:
    """The results of the keys whose histories are not proven to be linearizable."""
    return [finding for finding in findings if finding.verdict is not Verdict.LINEARIZABLE]


def check_register(
    key: str,
    operations: Sequence[Operation],
    initial: Value = None,
    configurations_max: int = CONFIGURATIONS_MAX,
) -> KeyResult:
    """Check one key: search for linearization points that explain its operations' results."""
    search = Search(operations, initial, configurations_max)
    for _, is_return, index in events_of(operations):
        if not is_return:
            search.call(index)
        elif (verdict := search.complete(index)) is not Verdict.LINEARIZABLE:
            return KeyResult(key, verdict, operations[index], search.states_before)
    return KeyResult(key, Verdict.LINEARIZABLE)


def events_of(operations: Sequence[Operation]) -> list[tuple[float, bool, int]]:
    """Calls (False) and returns (True) in order of time. At equal times calls come first, so
    operations that touch count as concurrent. This weaker condition causes no false violation.
    """
    events: list[tuple[float, bool, int]] = []
    for index, operation in enumerate(operations):
        if operation.returned_at is not None:
            events.append((operation.called_at, False, index))
            events.append((operation.returned_at, True, index))
        elif not isinstance(operation.request, Read):
            events.append((operation.called_at, False, index))
    return sorted(events)


Configuration: TypeAlias = tuple[Value, int]
"""State, and a bit per open operation that has taken effect."""

Attempt: TypeAlias = tuple[Value, int, "StateAfter | None"]
"""An incomplete configuration. The last part is the state before the last effect, if that was of an
unanswered operation and no other operation has observed it yet."""


class Search:
    """All configurations that explain the history so far."""

    def __init__(
        self, operations: Sequence[Operation], initial: Value, configurations_max: int
    ) -> None:
        self._operations = operations
        self._configurations_max = configurations_max
        self._open: list[int] = []
        self._unanswered = 0
        self._configurations: list[Configuration] = [(initial, 0)]
        self.states_before: tuple[Value, ...] = ()

    def call(self, index: int) -> None:
        """Open an operation, which may take effect from now on."""
        self._open.append(index)
        if self._operations[index].returned_at is None:
            self._unanswered |= 1 << index

    def complete(self, index: int) -> Verdict:
        """Close an operation, which must have taken effect by now."""
        self.states_before = tuple(dict.fromkeys(state for state, _ in self._configurations))
        found = self._reach(1 << index)
        if found is None:
            return Verdict.UNDECIDED
        self._open.remove(index)
        cleared = [(state, done & ~(1 << index)) for state, done in found]
        self._configurations = self._without_dominated(cleared)
        return Verdict.LINEARIZABLE if self._configurations else Verdict.VIOLATION

    def _reach(self, goal: int) -> list[Configuration] | None:
        """Configurations in which `goal` has taken effect; None beyond the limit."""
        found: list[Configuration] = []
        waiting: list[Attempt] = [(state, done, None) for state, done in self._configurations]
        seen = set(waiting)
        while waiting:
            attempt = waiting.pop()
            if attempt[1] & goal:
                found.append(attempt[:2])
                continue
            for follower in self._followers(attempt):
                if follower not in seen:
                    seen.add(follower)
                    waiting.append(follower)
            if len(seen) > self._configurations_max:
                return None
        return found

    def _followers(self, attempt: Attempt) -> list[Attempt]:
        """The configurations in which one more open operation has taken effect."""
        state, done, before = attempt
        followers: list[Attempt] = []
        for index in self._open:
            operation = self._operations[index]
            if done & 1 << index or (before is not None and not observes(operation, before)):
                continue
            outcome = step(state, operation)
            unanswered = operation.returned_at is None
            if outcome is None or (unanswered and outcome.state == state):
                continue
            next_before = StateAfter(state) if unanswered else None
            followers.append((outcome.state, done | 1 << index, next_before))
        return followers

    def _without_dominated(self, found: list[Configuration]) -> list[Configuration]:
        """Prune the configurations that another one can still reach by unanswered operations."""
        groups: dict[int, list[Configuration]] = {}
        # With the fewest used first, a configuration is only dominated by one before it.
        for state, done in sorted(dict.fromkeys(found), key=self._used_count):
            kept = groups.setdefault(done & ~self._unanswered, [])
            if not any(self._dominates(other, (state, done)) for other in kept):
                kept.append((state, done))
        return [configuration for kept in groups.values() for configuration in kept]

    def _used_count(self, configuration: Configuration) -> int:
        return (configuration[1] & self._unanswered).bit_count()

    def _dominates(self, less: Configuration, more: Configuration) -> bool:
        """Whether configuration `less` makes `more` redundant.

        It does if it can become `more`, or a better configuration, by at most one unanswered
        operation.
        """
        if less[1] & ~more[1]:
            return False
        if less[0] == more[0]:
            return True
        extra = [index for index in self._open if more[1] & ~less[1] & 1 << index]
        return any(
            outcome is not None and outcome.state == more[0]
            for outcome in (step(less[0], self._operations[index]) for index in extra)
        )


@dataclass(frozen=True, slots=True)
class StateAfter:
    """The state after an operation."""

    state: Value


def step(state: Value, operation: Operation) -> StateAfter | None:
    """Apply an operation to a register's state. None if its client saw a different result."""
    known = operation.returned_at is not None
    match operation.request:
        case Write(value):
            return StateAfter(value)
        case Read():
            return StateAfter(state) if not known or operation.result == state else None
        case CompareAndSwap(expected, value):
            swaps = state == expected
            if known and bool(operation.result) is not swaps:
                return None
            return StateAfter(value if swaps else state)
        case _:
            assert_never(operation.request)


def observes(operation: Operation, before: StateAfter) -> bool:
    """Whether this operation depends on the one tried just before it.

    It does if its result would be wrong in the earlier state.
    """
    if isinstance(operation.request, Write):
        return False
    return operation.returned_at is None or step(before.state, operation) is None


Clock: TypeAlias = Callable[[], float]


class Recorder:
    """Collects a history while clients run."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._history: list[Operation | None] = []

    def call(self, key: str, request: Request) -> Call:
        """Begin an operation. Report its outcome to the returned `Call`, unless it is unknown."""
        operation = Operation(key, request, self._clock())
        self._history.append(operation)
        return Call(self, len(self._history) - 1, operation)

    def settle(self, index: int, operation: Operation | None) -> None:
        """Replace an operation by its final form; None if it did not happen."""
        self._history[index] = operation

    def now(self) -> float:
        return self._clock()

    def history(self) -> list[Operation]:
        return [operation for operation in self._history if operation is not None]


@dataclass(frozen=True, slots=True)
class Call:
    """An operation under way."""

    recorder: Recorder
    index: int
    operation: Operation

    def returned(self, result: Value = None) -> None:
        """Record the result that the client has learned."""
        begun = self.operation
        ended = Operation(begun.key, begun.request, begun.called_at, self.recorder.now(), result)
        self.recorder.settle(self.index, ended)

    def refused(self) -> None:
        """Record that the client has learned that the operation did not happen and will not."""
        self.recorder.settle(self.index, None)
