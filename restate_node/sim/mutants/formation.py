"""Deliberate bugs in the formation of a cluster."""

from __future__ import annotations

from restate_node.cluster.peer_discovery import PeerDiscovery
from restate_node.protocol import formation
from restate_node.runtime.simulated.patching import Original
from restate_node.sim.mutant import mutant


@mutant(PeerDiscovery, "_resolve")
async def name_is_one_node(
    inner: Original, asking: PeerDiscovery, address: str
) -> tuple[str, ...] | str:
    """Of the addresses behind a name only the first is asked: the node's own."""
    found = await inner(asking, address)
    return found if isinstance(found, str) else found[:1]


@mutant(formation, "_rival")
def hasty_founder(*_: object) -> None:
    """A node founds a cluster although another one has precedence, or was about to (M6)."""
