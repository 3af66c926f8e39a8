"""One loglet on one log server: decides which records it accepts, and what it may promise.

A log server makes two promises. OK to a store means "these records survive a crash". The answer to
a seal means "every record that I ever acknowledged lies below this local tail, and I accept no more
records from the sequencer". All guarantees of the log follow from these promises of *many* servers.
This module decides when a log server may give one. It never accesses a disk: it returns what to
write, learns what became durable, and returns the state that must survive a crash as a value.

               trim_point    unbroken_from     local_tail      staged_tail
                    |              |               |                |
    offsets  . . . .|█ █ . █ . . █ █ █ █ █ █ █ █ █ ▒ ▒ ▒ ▒ ▒ ▒ ▒ ▒ ▒ . . . .
           trimmed    may have     | all durable   | written, sync  | free
                      gaps                           in progress

**Gaps.** A write quorum has each record, but a single log server may lack some. A server that
missed records may continue at the global tail, because all records below it are safe elsewhere: it
*jumps* and leaves a gap. Gaps are only below `unbroken_from`, so two comparisons separate "I have
this" from "I may lack this".

**Backfill.** A store that begins below `unbroken_from` may fill a gap. Its writer MUST read what is
stored there and write only the missing parts (`loglet_runs.holes`): stored runs never overlap, and
a short run must not replace a long one with the same first offset.

**Seal.** After `begin_seal` nothing more is staged, and the seal is written after everything that
is. So the local tail in its answer covers every store that was, or will be, answered with OK. A
store is checked against the seal *before* the check for "already durable". Otherwise a sequencer
could retry a store that a repair has written here meanwhile, get OK, and acknowledge records above
a final tail.

**Repair.** A sealed log server accepts stores of a repair. A repair may also jump without a global
tail that allows it, because it stores in order and only after offsets that it knows to be
replicated. It announces no global tail: readers deliver everything below the global tail, and only
the chain decides where a sealed loglet ends.

The loglet worker of the log server drives this module. Each loglet has one `LogletState` with one
owner, and events come in the order of the log store's writes.
"""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from restate_node.types.ids import GenerationalNodeId, LogletId
from restate_node.types.log.offsets import OFFSET_MAX, OLDEST_OFFSET, LogletOffset
from restate_node.types.messages.log import (
    GetRecords,
    LogletHeader,
    LogletInfo,
    Seal,
    Status,
    Store,
    TrimLoglet,
)

_NOTHING_TRIMMED = LogletOffset(0)
_TAIL_MAX = OFFSET_MAX + 1


class PersistedLoglet(msgspec.Struct, frozen=True):
    """The state of a loglet that must survive a crash, besides its records.

    The local tail is not stored, because it follows from the records.
    """

    sequencer: GenerationalNodeId | None = None
    sealed: bool = False
    trim_point: LogletOffset = _NOTHING_TRIMMED
    known_global_tail: LogletOffset = OLDEST_OFFSET


class Admit(msgspec.Struct, frozen=True):
    """Accept the store: write the records after `skip`, sync, call `durable(tail)`, answer OK."""

    first_offset: LogletOffset
    tail: LogletOffset
    skip: int = 0
    """Number of records at the front that are already stored. Remove them."""
    backfill: bool = False
    """The records may fill a gap: write only the missing records (see the module's docstring)."""
    persist: PersistedLoglet | None = None
    """The state to write in one batch with the records."""


class AlreadyDurable(msgspec.Struct, frozen=True):
    """Answer OK. There is nothing to write."""


class WaitInFlight(msgspec.Struct, frozen=True):
    """The same records are being written. Answer OK when the local tail reaches `tail`."""

    tail: LogletOffset


class WaitForSeal(msgspec.Struct, frozen=True):
    """Wait for the seal that is being written.

    Once the seal is durable, answer a store request with SEALED, and a seal request with OK.
    """


class Reject(msgspec.Struct, frozen=True):
    """Answer with this status."""

    status: Status


class PersistSeal(msgspec.Struct, frozen=True):
    """Accept the seal: write `persist` after everything staged, and sync.

    Then call `seal_durable()`, and answer OK.
    """

    persist: PersistedLoglet


class AlreadySealed(msgspec.Struct, frozen=True):
    """Answer OK. The seal is durable."""


class PersistTrim(msgspec.Struct, frozen=True):
    """Accept the trim: write `persist`, sync, call `durable(trim_point + 1)`, then answer OK.

    Records up to the trim point can be deleted afterwards.
    """

    persist: PersistedLoglet


class AlreadyTrimmed(msgspec.Struct, frozen=True):
    """Answer OK. There is nothing to write."""


StoreDecision: TypeAlias = Admit | AlreadyDurable | WaitInFlight | WaitForSeal | Reject
SealDecision: TypeAlias = PersistSeal | AlreadySealed | WaitForSeal | Reject
TrimDecision: TypeAlias = PersistTrim | AlreadyTrimmed | Reject


class LogletState:
    """The state of a loglet on this log server. Each method is one event."""

    __slots__ = (
        "_seal_pending",
        "disabled",
        "known_global_tail",
        "local_tail",
        "loglet",
        "sealed",
        "sequencer",
        "staged_tail",
        "trim_point",
        "unbroken_from",
    )

    def __init__(
        self,
        loglet: LogletId,
        persisted: PersistedLoglet | None = None,
        local_tail: LogletOffset = OLDEST_OFFSET,
        unbroken_from: LogletOffset | None = None,
    ) -> None:
        """A new loglet, or one restored from disk.

        `local_tail` follows the last stored record, or the trim point if there is none. Without
        `unbroken_from`, the whole stored part may have gaps.
        """
        kept = persisted or PersistedLoglet()
        self.loglet = loglet
        self.sequencer = kept.sequencer
        self.sealed = kept.sealed
        """Whether the seal is durable."""
        self.trim_point = kept.trim_point
        """The last offset that was trimmed."""
        self.known_global_tail = kept.known_global_tail
        """All offsets below it are committed. The true global tail may be higher."""
        self.local_tail = LogletOffset(max(local_tail, kept.trim_point + 1))
        """The offset after the last record that is durable here."""
        self.staged_tail = self.local_tail
        """The offset after the last record that was accepted, durable or not."""
        self.unbroken_from = self.local_tail if unbroken_from is None else unbroken_from
        """From here to the staged tail, no record is missing."""
        self.disabled = False
        self._seal_pending = False
        """Whether a seal is staged: it rejects the sequencer's stores, but is not promised yet."""

    @property
    def seal_pending(self) -> bool:
        """True while a seal is written but not yet durable."""
        return self._seal_pending

    # ------------------------------------------------------------ stores

    def admit(self, store: Store, sender: GenerationalNodeId) -> StoreDecision:
        """Decide what to do with a store. After `Admit` the records count as staged."""
        self.release(store.known_global_tail)
        first = store.first_offset
        tail = LogletOffset(first + store.count)
        if first < OLDEST_OFFSET or not first < tail <= _TAIL_MAX:
            return Reject(Status.MALFORMED)
        if (refusal := self._refusal(store, sender)) is not None:
            return Reject(refusal)
        if tail <= self.staged_tail and self._is_covered(first, tail):
            # A retry waits for the sync, too. An earlier OK would count a copy that a crash loses.
            return AlreadyDurable() if tail <= self.local_tail else WaitInFlight(tail)
        if self._seal_pending:
            # Records behind the seal would be acknowledged above the tail that the seal reports.
            return Reject(Status.SEALING) if store.repair else WaitForSeal()
        return self._stage(store, tail)

    def durable(self, tail: LogletOffset) -> None:
        """Record that everything staged below `tail` is synced. MUST be called in the order of
        staging.
        """
        assert tail <= self.staged_tail, f"durable {tail} was never staged ({self.staged_tail})"
        if tail > self.local_tail:
            self.local_tail = tail

    def release(self, known_global_tail: LogletOffset) -> None:
        """Record that everything below this tail is committed. Late and repeated calls are
        harmless.
        """
        if known_global_tail > self.known_global_tail:
            self.known_global_tail = known_global_tail

    def fail_safe(self) -> None:
        """Accept no more records until the process restarts, because the disk has failed."""
        self.disabled = True

    def _refusal(self, store: Store, sender: GenerationalNodeId) -> Status | None:
        """The status with which to reject a store request, or None if it is acceptable.

        The rules are checked in order of precedence.
        """
        if self.sealed and not store.repair:
            # Otherwise a former sequencer could commit at LSNs that the next segment uses.
            return Status.SEALED
        if self.disabled:
            return Status.DISABLED
        if self.sequencer is not None and self.sequencer != store.sequencer:
            # Two sequencers would put different records at the same offset.
            return Status.SEQUENCER_MISMATCH
        ahead = store.first_offset - max(self.staged_tail, self.known_global_tail)
        if ahead and not store.repair:
            if ahead > 0:
                # A search for the tail would count the skipped offsets as stored here, although
                # they may have no copy at all.
                return Status.OUT_OF_BOUNDS
            if sender != store.sequencer:
                return Status.SEQUENCER_MISMATCH
        return None

    def _is_covered(self, first: LogletOffset, tail: LogletOffset) -> bool:
        """Whether no offset of `[first, tail)` below the staged tail is missing here.

        An offset is not missing if it is trimmed, stored or staged.
        """
        return tail <= self.trim_point + 1 or self.unbroken_from <= first

    def _stage(self, store: Store, tail: LogletOffset) -> Admit:
        persist = self._adopt(store.sequencer) if self.sequencer is None else None
        first = store.first_offset
        assert not self.sealed or store.repair, "a sealed loglet took a store of its sequencer"
        assert self.sequencer is store.sequencer or self.sequencer == store.sequencer, (
            "a loglet has two sequencers"
        )
        assert self.local_tail <= self.staged_tail > self.trim_point, "the tails are out of order"
        if first > self.staged_tail:  # a jump
            assert store.repair or first <= self.known_global_tail, "it skips uncommitted offsets"
            self.unbroken_from = first
        if first < self.unbroken_from:
            self.staged_tail = max(self.staged_tail, tail)
            return Admit(first, tail, backfill=True, persist=persist)
        assert tail > self.staged_tail, "the staged tail would move back"
        new, self.staged_tail = max(first, self.staged_tail), tail
        return Admit(new, tail, new - first, persist=persist)

    def _adopt(self, sequencer: GenerationalNodeId) -> PersistedLoglet:
        """Record the loglet's sequencer on first contact. It never changes."""
        self.sequencer = sequencer
        return self.persisted()

    # ------------------------------------------------------------ seal, trim

    def begin_seal(self, seal: Seal) -> SealDecision:
        """Decide what to do with a seal. After `PersistSeal` nothing more is staged."""
        if self.sequencer is not None and self.sequencer != seal.sequencer:
            return Reject(Status.SEQUENCER_MISMATCH)
        if self.sealed:
            return AlreadySealed()
        if self.disabled:
            return Reject(Status.DISABLED)
        if self._seal_pending:
            # After an earlier OK, a crash could undo a seal on which the caller relies.
            return WaitForSeal()
        self.sequencer = seal.sequencer
        self._seal_pending = True
        return PersistSeal(self.persisted())

    def seal_durable(self) -> None:
        """Record that the seal is synced, and therefore everything staged before it."""
        assert self._seal_pending, "a seal that never started became durable"
        assert self.local_tail == self.staged_tail, "a seal overtook the records staged before it"
        self._seal_pending = False
        self.sealed = True

    def ended(self) -> None:
        """Mark the loglet as sealed, because a stored row says that the log's chain has ended it.

        The row replaces the seal on a log server that may have lost its own.
        """
        self.sealed = True

    def trim(self, trim: TrimLoglet) -> TrimDecision:
        """Decide what to do with a trim request. The trim point never moves back.

        The trim point may pass the local tail. Trimmed records are committed, so this log server no
        longer counts as lacking them.
        """
        self.release(trim.known_global_tail)
        if trim.trim_point >= max(self.known_global_tail, self.local_tail):
            # Later stores at these offsets would count as trimmed, and get OK without a write.
            return Reject(Status.MALFORMED)
        if self.disabled:
            return Reject(Status.DISABLED)
        if trim.trim_point <= self.trim_point:
            return AlreadyTrimmed()
        if self._seal_pending and trim.trim_point >= self.staged_tail:
            # The trim would move the staged tail behind the seal, which must be the last write.
            return Reject(Status.SEALING)
        assert self.local_tail <= self.staged_tail > self.trim_point, "the tails are out of order"
        self.trim_point = trim.trim_point
        self.staged_tail = LogletOffset(max(self.staged_tail, trim.trim_point + 1))
        return PersistTrim(self.persisted())

    # ------------------------------------------------------------ answers

    def persisted(self) -> PersistedLoglet:
        """The state that must survive a crash now. A pending seal is included."""
        return PersistedLoglet(
            sequencer=self.sequencer,
            sealed=self.sealed or self._seal_pending,
            trim_point=self.trim_point,
            known_global_tail=self.known_global_tail,
        )

    def header(self, status: Status = Status.OK) -> LogletHeader:
        """The header of every answer. It contains only durable facts."""
        return LogletHeader(status, self.local_tail, self.known_global_tail, self.sealed)

    def info(self) -> LogletInfo:
        """The answer to GetLogletInfo."""
        status = Status.DISABLED if self.disabled else Status.OK
        return LogletInfo(self.header(status), self.trim_point)

    def readable(self, request: GetRecords) -> tuple[LogletOffset, LogletOffset]:
        """The offsets `[first, tail)` that the log server may return. Empty if first == tail.

        Trimmed records are excluded. Durable records above the global tail are included only on
        request: for a repair, or for a reader that knows from the chain where the loglet ends.
        """
        first = max(request.from_offset, self.trim_point + 1)
        # A seal may still drop the records above it, after a reader has applied them.
        bound = self.known_global_tail
        if request.beyond_global_tail:
            bound = max(bound, self.local_tail)
        tail = min(request.to_offset, bound)
        return LogletOffset(first), LogletOffset(max(first, tail))
