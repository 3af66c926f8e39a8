"""Linearizable reads without a log entry (Raft dissertation, 6.4).

A leader answers a read from its state machine only after a majority has confirmed its leadership,
and this confirmation must be *later than the read*. Reads that arrive between two flushes share one
numbered round. Heartbeats carry the number, and a majority of answers to this round or a later one
confirms it. The read waits for the commit index at the flush. A leader that has not committed an
entry of its own term does not know the latest commit index, so its reads wait.

    waiting [a, b] -- flush --> asked [(round 7, index 42, [a, b])] -- majority at 7 --> ReadStates
"""

from __future__ import annotations

from collections import deque

import msgspec

from restate_node.protocol.raft.ready import ReadState
from restate_node.types.raft import Index


class _ReadRound(msgspec.Struct, frozen=True):
    number: int
    index: Index
    contexts: list[bytes]


class ReadQueue:
    """The linearizable reads that wait for a quorum to confirm this leader, in rounds."""

    __slots__ = ("_asked", "_waiting", "count", "number")

    def __init__(self) -> None:
        self.number = 0
        """The number of the newest round. Heartbeats carry it, and their replies return it."""
        self.count = 0
        """The number of unconfirmed reads, with or without a round."""
        self._waiting: list[bytes] = []
        """Reads for the next round. A round that began before a read cannot confirm the read:
        another leader may have committed a write in between.
        """
        self._asked: deque[_ReadRound] = deque()
        """Rounds that wait for a quorum, oldest first."""

    @property
    def is_waiting(self) -> bool:
        return bool(self._waiting)

    def add(self, context: bytes) -> None:
        """Add a read to the next round."""
        self._waiting.append(context)
        self.count += 1

    def ask(self, commit: Index) -> None:
        """Start a round with all waiting reads. The caller sends heartbeats with its `number`."""
        self.number += 1
        self._asked.append(_ReadRound(self.number, commit, self._waiting))
        self._waiting = []

    def confirm(self, number: int) -> list[ReadState]:
        """Remove and return the reads of all rounds up to `number`, which a majority answered."""
        confirmed: list[ReadState] = []
        while self._asked and self._asked[0].number <= number:
            asked = self._asked.popleft()
            confirmed.extend(ReadState(asked.index, context) for context in asked.contexts)
        self.count -= len(confirmed)
        return confirmed
