"""Chooses the log servers that receive the next wave of stores.

The strategy is *flood*: all nodes that accept stores, except those on the graylist (considered
dead, or failed recently). Sending to all nodes and acknowledging at the first write quorum costs
bandwidth, but does not wait for a slow disk. The order is random, so that no node is always
served first.

If the remaining nodes cannot form a write quorum, the graylist is ignored, and all nodes that
are not sealed receive the stores. If even that is insufficient, the nodeset accepts no more writes,
and the log must be reconfigured.

Driven by the append wave, once per wave. The random source is an argument, so that a simulation is
reproducible.
"""

from __future__ import annotations

from collections.abc import Iterable, Set
from random import Random
from typing import TypeAlias

import msgspec

from restate_node.protocol.log.quorum import NodesetChecker
from restate_node.types.ids import PlainNodeId, plain_text

_NO_NODES: frozenset[PlainNodeId] = frozenset()


class Spread(msgspec.Struct, frozen=True):
    """The log servers to send a wave of stores to, in order.

    `graylist_dropped` means that they include graylisted servers, which were recently silent.
    """

    nodes: tuple[PlainNodeId, ...]
    graylist_dropped: bool = False


class NoSpread(msgspec.Struct, frozen=True):
    """No write quorum is possible. Reconfigure the log."""

    reason: str


SpreadChoice: TypeAlias = Spread | NoSpread


def choose_spread(
    checker: NodesetChecker,
    random: Random,
    graylist: Set[PlainNodeId] = _NO_NODES,
    sealed: Set[PlainNodeId] = _NO_NODES,
    committed: Set[PlainNodeId] = _NO_NODES,
) -> SpreadChoice:
    """Choose the log servers to send the records to.

    Servers that already have the records count towards the write quorum, but are not targets.
    """
    usable = checker.writable - sealed
    trusted = usable - graylist
    if checker.write_quorum(trusted | committed):
        return Spread(shuffled(trusted - committed, random))
    if checker.write_quorum(usable | committed):
        # The graylist is only a suspicion. One timeout must not end the loglet.
        return Spread(shuffled(usable - committed, random), graylist_dropped=True)
    names = ", ".join(plain_text(node) for node in sorted(usable)) or "none"
    return NoSpread(
        f"{checker.replication} cannot be met by the nodes that accept stores ({names}); "
        "reconfigure the log"
    )


def shuffled(nodes: Iterable[PlainNodeId], random: Random) -> tuple[PlainNodeId, ...]:
    """The nodes in random order."""
    ordered = sorted(nodes)  # the order of a set is not reproducible
    if len(ordered) > 1:
        random.shuffle(ordered)
    return tuple(ordered)
