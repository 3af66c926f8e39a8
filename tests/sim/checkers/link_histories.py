"""Good and bad histories for the checker of cut links."""

from __future__ import annotations

from restate_node.sim.history.events import Event
from restate_node.sim.history.links import CutLinkCallCommitted, CutLinkCallStarted

CALLED = CutLinkCallStarted(5.0, "n2#1", 1, 0)

GOOD: dict[str, list[list[Event]]] = {"V5": [[CALLED, CutLinkCallCommitted(5.1, "n2#1", 1)]]}
BAD: dict[str, list[list[Event]]] = {
    "V5": [[CALLED], [CALLED, CutLinkCallCommitted(8.1, "n2#1", 1)]]
}
