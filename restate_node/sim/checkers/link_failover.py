"""V5: while one link is cut and nothing else is wrong, calls through both of its ends succeed."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import History
from restate_node.sim.history.links import CutLinkCallCommitted, CutLinkCallStarted

SECONDS_MAX: Final = 3.0


def find(history: History) -> Iterator[str]:
    answered_at = {answer.call: answer.at for answer in history.of(CutLinkCallCommitted)}
    for call in history.of(CutLinkCallStarted):
        at = answered_at.get(call.call)
        if at is None or at - call.at > SECONDS_MAX:
            outcome = "no answer" if at is None else f"its answer at {at:.3f}s"
            yield (
                f"{call.process} called partition {call.partition} at {call.at:.3f}s, "
                f"and got {outcome}"
            )


CHECKER = Checker("V5", "calls through both ends of a cut link succeed within 3 s", find)
