"""Decides where a loglet ends if its sequencer cannot answer.

Each log server knows up to where it has records (its local tail), a committed prefix (the global
tail that it has heard of), and whether it is sealed. The tail follows from the answers of enough
log servers:

    sealed nodes      others         T = highest local tail        decision
    ---------------   ------------   ---------------------------   -----------------------------
    f-majority        any            of the sealed ones
                                     - known to be committed, or
                                       on a write quorum            SealedTail(T)
                                     - else, if a write quorum
                                       answered, or all writable
                                       ones are too few for one
                                       and answered, or enough
                                       for a lowered replication    NeedsRepair(global tail, T)
    some              f-majority     (a seal was left half done)    NeedsSeal
                      in all
    none              f-majority     of all
                                     - on a write quorum            OpenTail(T)
                                     - T <= global tail             OpenTail(global tail)
                                     - else (stores in flight)      WaitForQuorum(T)
    fewer answers                                                   TailPending

The tail lies above everything that was acknowledged before the question, because an f-majority
intersects every write quorum. A log server that jumped over a gap counts as having the missing
records, because it jumped only when they were committed.

A log server under repair counts as silent, because its tail is meaningless. But it accepts records,
so it can complete a write quorum (`repairable`).

**No write quorum left.** Example: the nodeset is [N1, N2] with two copies of each record, and N2
has lost its store. N1 has all that was ever acknowledged, but the last records cannot get a second
copy. There are two separate questions:

- *Is anything acknowledged at or above T, now or later?* The proof needs sealed, reliable nodes
  that intersect every write quorum. Reliable means: a record that they lack was not acknowledged,
  and a record that they reject never will be. N1 alone is such a set. A node after data loss is
  not reliable. Neither is a node that counts as empty (disabled, removed): it may have had
  records when they were acknowledged. So the proof considers the whole nodeset
  (`NodesetChecker.proves`), not only what is left of it. It is stricter than the f-majority, which
  may pass *with risk*.
- *Does every record below T have its copies?* The loss of the store broke this promise for all
  records of the loglet. If the writable nodes according to the nodes configuration cannot form a
  write quorum, the repair stores on all of them, because more copies are impossible. Silence does
  not relax this rule: a writable node MUST answer and take its copies. Otherwise it would return
  as a complete node, and a record would have fewer copies than there are nodes to store it.

**A lowered replication** answers only the second question. Example: three copies on [N1, N2, N3],
N3 is silent, and the operator has set the replication of the cluster to two. The last records then
need no more copies than the next ones will get. The repair stores them on all writable nodes that
answered, if these satisfy the new replication. The proof of the tail still uses the loglet's own
replication, under which its records were acknowledged.

An *open* tail has no such exception: a record that may still be retried must not look committed.
The search waits, seals the loglet, and decides again.

The cases in which this must hold:

- *Two searches*, with equal or different configurations: both tails are above all acknowledgements,
  and the chain takes one.
- *A former sequencer that still runs* cannot reach a write quorum without a sealed node,
  whichever others forgot their seal.
- *An empty store that an operator forces to read-write* cannot invalidate a proof that did not
  count on it. If this happens before the search, the operator claims wrongly that nothing was ever
  acknowledged there. That breaks every quorum described here, with or without a write quorum.
- *States that change during the search*: the driver repairs under the configuration of the
  decision, and searches again if there is a newer one.
- *A server under repair* takes part while it runs on the searching node. If another search ends the
  loglet without it, the repair copies up to that end (`server_repair`).
- *A restart of all nodes* changes nothing: seals and records are on disks, and states are in the
  metadata.
- *Not decided:* with two copies each, two of three nodes are lost. These two may have had the
  only copies of some records, so the search stays undecided and says so.

LogDevice makes the same distinction between authoritative and non-authoritative answers.

**One sealed tail.** Two searches may get answers from different f-majorities and find different
tails. Both are correct, because the records between them are unacknowledged. The chain decides
which tail is valid: the first writer of the next segment's base wins, and all others MUST use that
base. Until then a sealed tail is a proposal.

Driven by the find-tail procedure of `bifrost`. It sends GetLogletInfo to all effective nodes. On
`WaitForQuorum` it sends WaitForTail and adds the answers, and it seals the loglet if the sequencer
is gone.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TypeAlias

import msgspec

from restate_node.protocol.log.quorum import NodesetChecker
from restate_node.types.ids import PlainNodeId
from restate_node.types.log.offsets import OLDEST_OFFSET, LogletOffset
from restate_node.types.messages.log import LogletHeader, LogletInfo


class TailPending(msgspec.Struct, frozen=True):
    """More log servers must answer before the loglet's tail is known."""


class OpenTail(msgspec.Struct, frozen=True):
    """All records below the tail are committed. The loglet is still open."""

    tail: LogletOffset


class SealedTail(msgspec.Struct, frozen=True):
    """All records below the tail are replicated, and none above is acknowledged. Propose the tail
    to the chain.
    """

    tail: LogletOffset


class NeedsRepair(msgspec.Struct, frozen=True):
    """Replicate `[first, tail)`. Then the loglet is sealed at `tail`."""

    first: LogletOffset
    tail: LogletOffset
    is_proven: bool = False
    """Whether it is certain that nothing at or above the tail was or will be acknowledged, even if
    the copies fail."""
    only: frozenset[PlainNodeId] | None = None
    """Under a lowered replication, the log servers whose copies are enough. Otherwise None."""


class NeedsSeal(msgspec.Struct, frozen=True):
    """Complete the unfinished seal, then ask again."""


class WaitForQuorum(msgspec.Struct, frozen=True):
    """Writes up to `tail` are in flight. Ask again once a write quorum has reached it."""

    tail: LogletOffset


TailDecision: TypeAlias = (
    TailPending | OpenTail | SealedTail | NeedsRepair | NeedsSeal | WaitForQuorum
)


class TailQuorumTracker:
    """Collects the log servers' answers in one search for a loglet's tail.

    A node's new answer replaces its former one.
    """

    __slots__ = (
        "_all_provisioning",
        "_headers",
        "_lowered",
        "_quorum",
        "_repairable",
        "trim_point",
    )

    def __init__(
        self,
        quorum: NodesetChecker,
        all_provisioning: bool = False,
        repairable: Collection[PlainNodeId] = (),
        lowered: NodesetChecker | None = None,
    ) -> None:
        """Start a search for the tail, without any answers yet.

        `all_provisioning` means that no node of the nodeset was ever written to. If the cluster's
        replication demands less than the loglet's, `lowered` has the nodeset's quorums under it.
        """
        self._lowered = lowered
        self._quorum = quorum
        self._repairable = frozenset(repairable)
        self._all_provisioning = all_provisioning
        self._headers: dict[PlainNodeId, LogletHeader] = {}
        self.trim_point = LogletOffset(0)
        """Highest trim point in the answers."""

    def add(self, node: PlainNodeId, info: LogletInfo) -> TailDecision:
        """Process a node's answer to GetLogletInfo."""
        self.trim_point = max(self.trim_point, info.trim_point)
        return self.update(node, info.header)

    def update(self, node: PlainNodeId, header: LogletHeader) -> TailDecision:
        """Process a later header from a node, for example in the answer to WaitForTail."""
        self._headers[node] = header
        return self.decide()

    def decide(self) -> TailDecision:
        """The decision that follows from the answers so far."""
        if self._all_provisioning:
            # No record can exist, and the search would wait for log servers that do not serve yet.
            return OpenTail(OLDEST_OFFSET)
        sealed = {node for node, header in self._headers.items() if header.sealed}
        if self._quorum.f_majority(sealed).passed:
            return self._sealed_tail(sealed)
        if not self._quorum.f_majority(self._headers.keys()).passed:
            # The silent nodes could be a write quorum, with acknowledged records above all answers.
            return TailPending()
        # Half a seal may block the sequencer, so an open tail could keep readers waiting forever.
        return NeedsSeal() if sealed else self._open_tail()

    @property
    def known_global_tail(self) -> LogletOffset:
        """Highest global tail in the answers."""
        tails = (header.known_global_tail for header in self._headers.values())
        return max(tails, default=OLDEST_OFFSET)

    def _sealed_tail(self, sealed: set[PlainNodeId]) -> TailDecision:
        committed = self.known_global_tail
        tail = max(committed, *(self._headers[node].local_tail for node in sealed))
        if tail == committed or self._is_replicated(tail):
            return SealedTail(tail)
        # The last records have too few copies. Without a repair, one lost disk could take records
        # that readers have applied.
        is_proven = self._quorum.proves(sealed)
        present = self._repairable.union(self._headers)
        if self._quorum.exhausted_by(present, self._repairable):
            # No write quorum is left, so waiting for one would stop the log forever.
            if is_proven:
                return NeedsRepair(committed, tail, is_proven)
            if self._quorum.proves(self._headers):
                return NeedsSeal()  # all reliable nodes have answered, but some are not sealed
        if self._quorum.write_quorum(present):
            return NeedsRepair(committed, tail, is_proven)
        takers = self._repairable.union(self._quorum.writable.intersection(self._headers))
        if self._lowered is not None and self._lowered.write_quorum(takers):
            if is_proven:
                return NeedsRepair(committed, tail, is_proven, takers)
            if self._quorum.proves(self._headers):
                return NeedsSeal()
        return TailPending()

    def _open_tail(self) -> TailDecision:
        tail = max(header.local_tail for header in self._headers.values())
        if tail <= self.known_global_tail:
            return OpenTail(self.known_global_tail)
        # The highest local tail may include records that a seal will drop. The global tail in the
        # answers may lie below records that were acknowledged. So neither is safe to return.
        return OpenTail(tail) if self._is_replicated(tail) else WaitForQuorum(tail)

    def _is_replicated(self, tail: LogletOffset) -> bool:
        """Whether a write quorum has reached the tail."""
        return self._quorum.write_quorum(
            {node for node, header in self._headers.items() if header.local_tail >= tail}
        )
