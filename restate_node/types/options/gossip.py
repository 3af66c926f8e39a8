"""Options of the failure detector: the keys `gossip-*` at the top level."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from restate_node.types.options.settings import SECOND_MS, count, duration


@dataclass(frozen=True, slots=True, kw_only=True)
class GossipOptions:
    """The failure detector."""

    tick_interval_ms: Annotated[int, duration("Pause between two rounds of gossip.")] = 100
    failure_threshold: Annotated[
        int,
        count(
            "Ticks after which a silent node counts as dead. Three times as many if connected.",
            minimum=1,
        ),
    ] = 10
    peers_per_tick: Annotated[
        int, count("Nodes that get gossip in each tick.", "num-peers", minimum=1)
    ] = 2
    stability_threshold: Annotated[
        int,
        count(
            "Gossip messages that a node needs after its start before it considers others dead.",
            "fd-stability-threshold",
        ),
    ] = 3
    suspect_interval_ms: Annotated[
        int,
        duration("A node that returns counts as alive after this time.", minimum=0),
    ] = 5 * SECOND_MS
    loneliness_threshold: Annotated[
        int, count("Ticks without any gossip before a node thinks it is alone.", minimum=1)
    ] = 30
    extras_exchange_frequency: Annotated[
        int, count("Every n-th gossip message also contains the leaders of partitions.", minimum=1)
    ] = 10
    time_skew_threshold_ms: Annotated[
        int, duration("A node whose clock differs by more than this is reported.")
    ] = SECOND_MS
