"""Deliberate bugs that need wrong clocks, slow CPUs or many partitions."""

from __future__ import annotations

from typing import Any, Final

from restate_node.cluster.membership import Membership
from restate_node.protocol.controller import leaders
from restate_node.protocol.gossip import peer as gossip_peer
from restate_node.protocol.gossip.peer import DetectorTimeouts, PeerRecord
from restate_node.runtime.simulated.patching import Original, replaced
from restate_node.sim.mutant import mutant
from restate_node.types.messages.gossip import Gossip

FUTURE_MS: Final = 1_000
SHORT_TIMEOUT_FACTOR: Final = 0.2


@mutant(Membership, "_receive")
def future_is_false(inner: Original, membership: Membership, gossip: Gossip) -> None:
    """A node ignores gossip that was sent later than now by its own clock, and takes nodes whose
    clocks are ahead for dead (C6).
    """
    clock: Any = vars(membership)["_clock"]
    if gossip.sent_at_ms <= clock.unix_ms() + FUTURE_MS:
        inner(membership, gossip)


@mutant(PeerRecord, "_timeout_s", replaced(gossip_peer, "BUSY_FACTOR", 0))
def slow_is_dead(_: Original, peer: PeerRecord, rules: DetectorTimeouts) -> float:
    """A node that is silent for a fifth of the configured time counts as dead, although the
    connection to it is open, and has to prove itself when it is back (C6).
    """
    return rules.dead_after_s * SHORT_TIMEOUT_FACTOR


@mutant(vars(leaders)["_Election"], "_overload")
def leaders_pile_up(*_: object) -> None:
    """Leaders never move to spread the load: those of a node that went stay where they fled to
    (C4).
    """
