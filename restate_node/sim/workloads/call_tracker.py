"""Tracks the calls that clients have made without getting an answer, and the calls that they still
want to make.

A client dies with its node, but its user does not. So another client, at another node, asks again
for the same invocation.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field

from restate_node.runtime.simulated.hosts import Incarnation
from restate_node.types.execution.invocations import Invocation, RawInvocationId

MET_MAX = 40
"""Number of recent invocations kept for operators."""
AGAIN = "Program"
"""A service whose calls may be restarted: each has effects only under its own id."""
SAFE_FROM_OPERATORS = ("Resolver", "tokens")
"""Operators do not stop these handlers, because other invocations would wait for them indefinitely.
"""


@dataclass(frozen=True, slots=True)
class PlannedCall:
    """A call that a client wants to make. `single` is explained in `InvocationCalled`."""

    service: str
    handler: str
    key: str = ""
    argument: str = ""
    single: str = ""
    idempotency_key: str | None = None
    delay_ms: int | None = None
    waits: bool = True
    """If True, one request submits the call and waits for its outcome. Otherwise the client only
    submits it, and asks for the outcome later.
    """
    scope: str | None = None
    limit_key: str | None = None


@dataclass(slots=True)
class PendingCall:
    """A call without an answer."""

    number: int
    invocation: Invocation
    waits: bool
    owner: Incarnation | None
    """The node process whose client handles the call. If it is dead or has given up, another client
    may ask.
    """
    is_acknowledged: bool = False
    acknowledged_at: float = 0.0
    is_single: bool = False

    @property
    def is_orphan(self) -> bool:
        return self.owner is None or not self.owner.alive


@dataclass(slots=True)
class CallTracker:
    """Tracks the open and planned calls of all clients of one run."""

    open: dict[int, PendingCall] = field(default_factory=dict[int, PendingCall])
    """The calls without an answer, by their number."""
    planned_calls: deque[PlannedCall] = field(default_factory=deque[PlannedCall])
    """Calls that any client should make next."""
    workflows: list[str] = field(default_factory=list[str])
    """Keys of workflows that were used."""
    counters: dict[str, None] = field(default_factory=dict[str, None])
    """Keys of counters that were used."""
    patches: dict[str, int] = field(default_factory=dict[str, int])
    """How often operators replaced the state of each register."""
    values: dict[str, str] = field(default_factory=dict[str, str])
    """The value that a client last read from each register."""

    running: deque[RawInvocationId] = field(
        default_factory=lambda: deque[RawInvocationId](maxlen=MET_MAX)
    )
    """Invocations whose handlers have started recently and not returned, including those called by
    handlers.
    """
    returned: dict[RawInvocationId, None] = field(default_factory=dict[RawInvocationId, None])
    """Invocations whose handlers have returned."""
    ended: deque[Invocation] = field(default_factory=lambda: deque[Invocation](maxlen=MET_MAX))
    """Recently ended calls that may be restarted."""

    def met(self, invocation: RawInvocationId, path: str) -> None:
        """Record that a handler has started."""
        if not any(name in path for name in SAFE_FROM_OPERATORS) and invocation not in self.running:
            self.running.append(invocation)

    def left(self, invocation: RawInvocationId) -> None:
        """Record that a handler has returned."""
        self.returned[invocation] = None
        if invocation in self.running:
            self.running.remove(invocation)

    def answered(self, call: PendingCall) -> None:
        """Record that a client has the outcome of the call."""
        del self.open[call.number]
        if call.invocation.target.service == AGAIN and not call.is_single:
            self.ended.append(call.invocation)

    def under_way(self, service: str, key: str) -> int:
        """The number of open calls of an object."""
        targets = [call.invocation.target for call in self.open.values()]
        return sum((target.service, target.key) == (service, key) for target in targets)

    def orphans(self) -> list[PendingCall]:
        return [call for call in self.open.values() if call.is_orphan]
