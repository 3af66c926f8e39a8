"""Decides whether each invocation of a version without workers moves, waits or is paused.

It works in repeated passes.

    proven to fit                    it has moved; if a check had paused it, it continues
    does not fit, or is not proven   it waits for its version, and later is paused and announced
    no answer                        the next pass tries again

Invariant: an idle invocation with a verdict is replayed again only in another `MigrationTarget`, or
while another idle one of its handler gets no answer. A runnable one that cannot move *rests*: it is
not replayed again if it certainly does not fit. After a second check without an answer, it rests
for ten times as long as that took. So the parent of a fan-out does not keep the new workers busy.

Driven by `roles.admin.releases.drain`.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import inf
from typing import Final, NamedTuple

from restate_node.types.backoff import Backoff
from restate_node.types.execution.replay_models import DeploymentUsage
from restate_node.types.execution.replays import Mismatch, MismatchCause, ReplaySkipped, Verdict
from restate_node.types.execution.schema import Deployment
from restate_node.types.messages.workers import WorkerState

BACKOFF: Final = Backoff(0.25, 60.0)
"""The backoff between passes that leave work."""
TICK_S: Final = 0.25
"""How often the controller compares the registry with the workers, which needs no request."""
ROUND_S: Final = 2.0
"""The pause until it asks the partitions again, or repeats what has failed."""
HANDOVER_ROUND_S: Final = 0.5
"""The pause between passes while invocations may wake in a version without workers."""
REST_FACTOR: Final = 10
RESTING_MAX: Final = 10_000


class MigrationTarget(NamedTuple):
    """The deployment to which a drain moves the invocations of one service, and why."""

    code: Deployment
    cause: WorkerState
    moves_idle: bool = True
    pauses: bool = False


class DrainState:
    """Tracks the passes that move invocations off a version without workers.

    An invocation is *idle* unless it is ready to run.
    """

    def __init__(self, handovers: Mapping[str, MigrationTarget]) -> None:
        self.handovers = handovers
        self._due_s = 0.0
        self._setbacks = 0
        self._runnable: int | None = None
        """How many runnable invocations the last pass has left. None before the first."""
        self._settled = 0
        self._postponed: set[tuple[str, bool]] = set()
        self._repeated: set[tuple[str, bool]] = set()
        """Handlers, as `Order/run`, with work that this pass and the last have left, and whether
        that is idle.
        """
        self._resting: dict[str, tuple[float, bool]] = {}
        """For the id of each resting invocation: until when, and whether its verdict may pass."""
        self._unanswered: set[str] = set()

    @property
    def awaits_lease(self) -> bool:
        """Whether invocations remain whose lease a lost worker may release at any moment.

        If so, the next drain pass does not back off.
        """
        return any(not is_idle for _, is_idle in self._repeated) and any(
            one.cause > WorkerState.DRAINING and not one.pauses for one in self.handovers.values()
        )

    @property
    def round_s(self) -> float:
        """The pause until the driver looks for work again."""
        if self.awaits_lease:
            return 0
        return ROUND_S if all(one.pauses for one in self.handovers.values()) else HANDOVER_ROUND_S

    def is_due(self, now_s: float) -> bool:
        return now_s >= self._due_s

    def needs_pass(self, runnable: int, now_s: float) -> bool:
        """Whether a drain pass is due. If an invocation has woken, the backoff is skipped."""
        has_woken = self._runnable is None or runnable > self._runnable
        return has_woken or (bool(self._repeated or runnable) and self.is_due(now_s))

    def wants(self, service: str, handler: str, *, is_idle: bool) -> bool:
        """Whether the current drain pass should replay an invocation of this handler."""
        is_open = self._runnable is None or (f"{service}/{handler}", True) in self._repeated
        return not is_idle or (is_open and self.handovers[service].moves_idle)

    def must_pause(self, service: str, handler: str, verdict: Verdict, *, is_idle: bool) -> bool:
        """Whether an invocation with this replay verdict must be paused.

        A worker that dies during a replay looks like a handler with explicit recovery. So a skipped
        replay leads to a pause only if the previous pass has postponed this handler, too.
        """
        if isinstance(verdict, ReplaySkipped):
            is_final = (f"{service}/{handler}", is_idle) in self._repeated
        else:
            is_final = verdict is None or not verdict.may_pass
        if not is_final:
            self.postpone(service, handler, is_idle=is_idle)
        must_pause = is_final and verdict is not None and self.handovers[service].pauses
        self._settled += not is_idle and (verdict is None or must_pause)
        return must_pause

    def rest(self, invocation: str, verdict: Mismatch, began_s: float, now_s: float) -> None:
        """Put off the next replay of a runnable invocation that neither moves nor is paused."""
        if verdict.cause is MismatchCause.BUSY or len(self._resting) >= RESTING_MAX:
            return
        is_first = invocation not in self._unanswered and len(self._unanswered) < RESTING_MAX
        if verdict.may_pass and is_first:
            self._unanswered.add(invocation)  # The time may be that of a lost worker's silence.
            return
        rest_s = min(REST_FACTOR * (now_s - began_s), BACKOFF.longest_s)
        self._resting[invocation] = (
            inf if verdict.cause.is_certain else now_s + rest_s,
            verdict.may_pass,
        )

    def rests(self, invocation: str, service: str, handler: str, now_s: float) -> bool:
        """Whether the current pass must leave out this runnable invocation."""
        until_s, may_pass = self._resting.get(invocation, (now_s, False))
        if until_s <= now_s:
            self._resting.pop(invocation, None)
        elif may_pass:
            self.postpone(service, handler, is_idle=False)
        return until_s > now_s

    def postpone(self, service: str, handler: str, *, is_idle: bool) -> None:
        """Leave an invocation to a later pass."""
        self._postponed.add((f"{service}/{handler}", is_idle))

    def end_pass(self, runnable: int, now_s: float) -> None:
        """Record the end of a pass. `runnable` is the count from before the pass."""
        self._repeated, self._postponed = self._postponed, set()
        self._runnable = max(0, runnable - self._settled)
        self._settled = 0
        self._due_s = now_s
        if not self.awaits_lease:
            self._due_s += BACKOFF.exact_pause_s(self._setbacks)
            self._setbacks += 1


def is_drained(use: DeploymentUsage) -> bool:
    """Whether nothing needs the version any more.

    Calls and schedules of a service or handler that newer versions have dropped still need it.
    """
    return not (use.pinned or use.waiting or use.schedules)


def why_stranded(old: Deployment, code: Deployment, verdict: Mismatch | ReplaySkipped) -> str:
    """The failure message for an invocation that has no worker and cannot move to `code`.

    The invocation's failure hook gets this message.
    """
    is_certain = isinstance(verdict, Mismatch) and verdict.cause.is_certain
    result = "does not fit" if is_certain else "is not proven to fit"
    reason = verdict.reason if isinstance(verdict, ReplaySkipped) else str(verdict)
    return f"{old.uri} has no worker, and {code.uri} {result}: {reason}"
