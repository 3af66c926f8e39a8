"""Deliberate bugs that show when one link is cut."""

from __future__ import annotations

from restate_node.protocol.gossip.links import LinkMonitor
from restate_node.sim.mutant import mutant


@mutant(LinkMonitor, "detour_opened")
def no_detour(*_: object) -> None:
    """A node finds that a link is broken, but keeps sending its calls over it (V5)."""
