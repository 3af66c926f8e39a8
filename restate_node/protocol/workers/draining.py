"""Decides what happens to the invocations of a version's abandoned services, in passes.

    proven to fit                    it has moved; if a check had paused it, it continues
    does not fit, or is not proven   it is stranded: paused, and announced
    no answer                        the next pass tries again

Invariant: a paused invocation with a verdict is replayed again only against other code, or while
another paused one of its handler gets no answer.

Driven by `roles.admin.releases.drain`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from restate_node.types.backoff import Backoff
from restate_node.types.execution.replay_documents import DeploymentUse
from restate_node.types.execution.replays import Misfit, Skipped, Verdict
from restate_node.types.execution.schema import Deployment

BACKOFF: Final = Backoff(2.0, 60.0)
"""Between passes that leave work."""
REASON_CHARACTERS_MAX: Final = 1000


class Fate(Enum):
    """What the keeper does with an invocation."""

    MOVED = auto()
    STRAND = auto()
    LEAVE = auto()


@dataclass(slots=True)
class _Pass:
    """Handlers, as `Order/run`, for which a pass has left work."""

    undecided: set[str] = field(default_factory=set[str])
    undecided_paused: set[str] = field(default_factory=set[str])


class Draining:
    """The passes of one version against one state of its successors."""

    def __init__(self, successors: Mapping[str, Deployment]) -> None:
        self.successors = successors
        """Where the invocations of each abandoned service go."""
        self.due_s = 0.0
        self._last: _Pass | None = None
        self._open = _Pass()
        self._setbacks = 0

    def is_for(self, successors: Mapping[str, Deployment]) -> bool:
        """Workers can add a service to a version, or change one, so its id does not say all."""
        return _code_of(successors) == _code_of(self.successors)

    def needs_pass(self, unpaused: int) -> bool:
        """Whether a pass would replay anything."""
        return unpaused > 0 or self._last is None or bool(self._last.undecided_paused)

    def wants(self, handler: str, *, is_paused: bool) -> bool:
        """Whether this pass replays an invocation."""
        return not is_paused or self._last is None or handler in self._last.undecided_paused

    def fate(self, handler: str, verdict: Verdict, *, is_paused: bool) -> Fate:
        """A worker that dies in a replay looks like explicit recovery, so that needs two passes."""
        if verdict is None:
            return Fate.MOVED
        if isinstance(verdict, Skipped):
            is_final = self._last is not None and handler in self._last.undecided
        else:
            is_final = not verdict.may_pass
        if not is_final:
            self.postpone(handler, is_paused=is_paused)
        return Fate.STRAND if is_final and not is_paused else Fate.LEAVE

    def postpone(self, handler: str, *, is_paused: bool = False) -> None:
        """Leave an invocation to a later pass."""
        self._open.undecided.add(handler)
        if is_paused:
            self._open.undecided_paused.add(handler)

    def end_pass(self, now_s: float) -> None:
        """All invocations that it wanted have their fate."""
        self._last, self._open = self._open, _Pass()
        if self._last.undecided:
            self.back_off(now_s)
        else:
            self._setbacks = 0

    def back_off(self, now_s: float) -> None:
        """Wait longer than the last time."""
        self.due_s = now_s + BACKOFF.exact_pause_s(self._setbacks)
        self._setbacks += 1


def _code_of(successors: Mapping[str, Deployment]) -> object:
    return {name: (code.id, code.services.get(name)) for name, code in successors.items()}


def is_drained(use: DeploymentUse) -> bool:
    """Calls and schedules of a dropped service or handler still need this version."""
    return not (use.pinned or use.waiting or use.schedules)


def why_stranded(old: Deployment, code: Deployment, verdict: Misfit | Skipped) -> str:
    """The failure of the invocation, which its hook gets."""
    is_certain = isinstance(verdict, Misfit) and verdict.cause.is_certain
    result = "does not fit" if is_certain else "is not proven to fit"
    reason = verdict.reason if isinstance(verdict, Skipped) else str(verdict)
    return f"{old.uri} has no worker, and {code.uri} {result}: {reason}"[:REASON_CHARACTERS_MAX]
