"""Decides when a loglet is sealed: when enough log servers have promised to accept no more records.

Once an f-majority is sealed, every write quorum contains a sealed log server. So no further record
can be committed, and every committed record lies below the local tail of a sealed log server. The
highest of these local tails is therefore above all acknowledgements, including those that are still
in flight.

        N1  1 2 3 4 | sealed, local tail 5  ┐ f-majority of 3 nodes, replication 2
        N2  1 2 3   | sealed, local tail 4  ┘ nothing at or above 5 is, or will be, acknowledged
        N3  1 2 3 4 5 ...                     may continue: alone it is no write quorum

This bound is not yet the tail, which `tail` (and `repair`) must find.

Driven by the seal procedure of `bifrost`. It sends Seal to all effective nodes of the nodeset,
with a few attempts each, and passes the answers to this module.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

import msgspec

from restate_node.protocol.log.quorum import NodesetChecker
from restate_node.types.ids import PlainNodeId
from restate_node.types.log.offsets import OLDEST_OFFSET, LogletOffset
from restate_node.types.messages.log import LogletHeader


class SealPending(msgspec.Struct, frozen=True):
    """More answers are needed."""


class SealDone(msgspec.Struct, frozen=True):
    """An f-majority is sealed. Nothing at or above `max_local_tail` was or will be acknowledged."""

    max_local_tail: LogletOffset
    known_global_tail: LogletOffset


class SealImpossible(msgspec.Struct, frozen=True):
    """Too many log servers are unreachable. Retry later."""

    reason: str


SealProgress: TypeAlias = SealPending | SealDone | SealImpossible


class SealQuorumTracker:
    """Counts the answers to one round of Seal."""

    __slots__ = ("_failed", "_known_global_tail", "_max_local_tail", "_nodes", "_quorum", "_sealed")

    def __init__(self, quorum: NodesetChecker, nodes: Iterable[PlainNodeId]) -> None:
        """Start a round of Seal requests to `nodes`, the effective nodes of the nodeset."""
        self._quorum = quorum
        self._nodes = frozenset(nodes)
        self._sealed: set[PlainNodeId] = set()
        self._failed: dict[PlainNodeId, str] = {}
        self._max_local_tail = OLDEST_OFFSET
        self._known_global_tail = OLDEST_OFFSET

    def add(self, node: PlainNodeId, header: LogletHeader) -> SealProgress:
        """Process a log server's answer. It counts if the loglet is sealed there."""
        self._known_global_tail = max(self._known_global_tail, header.known_global_tail)
        if not header.sealed:
            # This log server has promised nothing, and could still complete a write quorum.
            return self.failed(node, header.status.name.lower())
        self._failed.pop(node, None)
        self._sealed.add(node)
        self._max_local_tail = max(self._max_local_tail, header.local_tail)
        return self.progress()

    def failed(self, node: PlainNodeId, reason: str) -> SealProgress:
        """Record that all attempts to reach a log server failed."""
        if node not in self._sealed:
            self._failed[node] = reason
        return self.progress()

    def progress(self) -> SealProgress:
        """Whether the seal is done, pending or impossible.

        Check it even before the first answer, because the nodeset may already be insufficient.
        """
        if self._quorum.f_majority(self._sealed).passed:
            return SealDone(self._max_local_tail, self._known_global_tail)
        if self._quorum.f_majority(self._nodes - self._failed.keys()).passed:
            return SealPending()
        failures = ", ".join(f"N{node} {self._failed[node]}" for node in sorted(self._failed))
        return SealImpossible(
            f"no f-majority of the nodeset can be sealed ({failures or 'no nodes'}); "
            "start more log servers and try again"
        )
