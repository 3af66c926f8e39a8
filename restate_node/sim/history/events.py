"""The history of a run: all events that clients and probes observed. Checkers read nothing else.

A checker that read the state of a node would repeat the errors of that node. So each relevant
observation becomes an event here, at the time and with the values that the observer saw:

    clients   called, acknowledged, failed, read, found         the promises to users
    probes    chains, leaders, states, Raft entries of a node   the state of replicas
    world     crashes, faults, healing                          what may explain errors

Events are immutable and are never removed. Times are seconds of the simulation. `node` is the host
name with the number of its process (`n1#2`), or only the host where the process does not matter.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, TypeVar

import msgspec

from restate_node.sim.linearizability import Operation

Line = tuple[str, str, str]
"""The columns of the timeline: actor, kind of event, details."""
EVENTS_MAX = 2_000_000
"""A run with more events has a bug, such as an endless loop."""


class Event(msgspec.Struct, frozen=True):
    """An observation at a time."""

    at: float

    def line(self) -> Line:
        return "world", type(self).__name__, str(self)


# ---------------------------------------------------------------- the log, as clients see it


class AppendStarted(Event, frozen=True):
    """A client has given a record to an appender."""

    node: str
    log: int
    payload: bytes

    def line(self) -> Line:
        return self.node, "append", f"log {self.log}, record {_text(self.payload)}"


class AppendAcknowledged(Event, frozen=True):
    """The log has acknowledged the record: it stays at this LSN until it is trimmed."""

    node: str
    log: int
    lsn: int
    payload: bytes

    def line(self) -> Line:
        return self.node, "ack", f"log {self.log}, LSN {self.lsn}, record {_text(self.payload)}"


class AppendDropped(Event, frozen=True):
    """The append failed, and the record may still be in the log."""

    node: str
    log: int
    payload: bytes
    reason: str

    def line(self) -> Line:
        return self.node, "dropped", f"log {self.log}, record {_text(self.payload)}: {self.reason}"


class SegmentAcknowledged(Event, frozen=True):
    """A loglet has acknowledged a batch of `count` records, from `lsn` on, in `segment`."""

    node: str
    log: int
    segment: int
    lsn: int
    count: int

    def line(self) -> Line:
        span = f"LSN {self.lsn}, {self.count} records"
        return self.node, "segment", f"log {self.log}, segment {self.segment}: {span}"


class ReaderEvent(Event, frozen=True):
    """An observation of one reader, at an LSN."""

    node: str
    reader: int
    log: int
    lsn: int

    def _line(self, details: str) -> Line:
        return self.node, "read", f"log {self.log}, reader {self.reader}: {details}"


class ReadStarted(ReaderEvent, frozen=True):
    """A reader begins at an LSN; its later events are one sequence."""

    def line(self) -> Line:
        return self._line(f"starts at LSN {self.lsn}")


class RecordRead(ReaderEvent, frozen=True):
    """A reader got a record."""

    payload: bytes

    def line(self) -> Line:
        return self._line(f"LSN {self.lsn} is {_text(self.payload)}")


class TrimGapRead(ReaderEvent, frozen=True):
    """A reader got a gap: `[lsn, end)` is trimmed."""

    end: int

    def line(self) -> Line:
        return self._line(f"LSN {self.lsn} to {self.end - 1} are trimmed")


class ReadEnded(ReaderEvent, frozen=True):
    """A reader stops, after it got all records below `lsn`. `complete`: at the end of the run, when
    `lsn` is the tail."""

    complete: bool

    def line(self) -> Line:
        return self._line(f"stops at LSN {self.lsn}")


class TailFound(Event, frozen=True):
    """A find-tail call that began at `called_at` has returned the end of the log."""

    node: str
    log: int
    called_at: float
    segment: int
    sealed: bool
    lsn: int

    def line(self) -> Line:
        state = "sealed" if self.sealed else "open"
        return self.node, "tail", f"log {self.log}, {state} tail {self.lsn}"


class TrimStarted(Event, frozen=True):
    """A node is about to trim the log up to and including the LSN. The trim may fail."""

    node: str
    log: int
    lsn: int

    def line(self) -> Line:
        return self.node, "trim", f"log {self.log} up to LSN {self.lsn}"


@dataclass(frozen=True, slots=True)
class SegmentObserved:
    """One segment of a chain."""

    index: int
    base: int
    is_marker: bool = False


class ChainObserved(Event, frozen=True):
    """A node has this version of a log's chain."""

    node: str
    version: int
    log: int
    segments: tuple[SegmentObserved, ...]

    def line(self) -> Line:
        chain = " ".join(f"[{'seal' if s.is_marker else s.index}@{s.base}]" for s in self.segments)
        return self.node, "chain", f"log {self.log}, version {self.version}: {chain}"


# ---------------------------------------------------------------- metadata


class RegisterCalled(Event, frozen=True):
    """A client begins an operation on a key of the metadata store; `call` numbers it."""

    node: str
    call: int
    operation: Operation

    def line(self) -> Line:
        called = self.operation
        return self.node, "register", f"call {self.call}: {called.key} {called.request}"


class RegisterReturned(Event, frozen=True):
    """A client's operation on a register has returned.

    If `operation` is None, it certainly had no effect. A call without this event may have taken
    effect, or may still do so.
    """

    node: str
    call: int
    operation: Operation | None

    def line(self) -> Line:
        outcome = "had no effect"
        if (done := self.operation) is not None:
            outcome = "-> unknown" if done.returned_at is None else f"-> {done.result!r}"
        return self.node, "register", f"call {self.call} {outcome}"


class RaftLeader(Event, frozen=True):
    """A metadata server reports that it leads in that term."""

    node: str
    term: int
    last_index: int

    def line(self) -> Line:
        return self.node, "raft", f"leads in term {self.term}, log up to {self.last_index}"


class RaftEntry(Event, frozen=True):
    """An entry in a metadata server's log, by a digest of its content."""

    node: str
    index: int
    term: int
    digest: str

    def line(self) -> Line:
        return self.node, "raft", f"has entry {self.index}@{self.term} {self.digest}"


class RaftApplied(Event, frozen=True):
    """A metadata server considered the entry committed, and applied it."""

    node: str
    index: int
    term: int
    digest: str

    def line(self) -> Line:
        return self.node, "raft", f"applied entry {self.index}@{self.term} {self.digest}"


# ---------------------------------------------------------------- partitions


class PartitionEvent(Event, frozen=True):
    """An observation of a node, at an LSN of a partition."""

    node: str
    partition: int
    lsn: int

    def _line(self, what: str, details: str) -> Line:
        return self.node, what, f"partition {self.partition}, LSN {self.lsn}: {details}"


class LeaderObserved(Event, frozen=True):
    """A processor acts as the leader of its partition in `epoch`."""

    node: str
    partition: int
    epoch: int

    def line(self) -> Line:
        return self.node, "lead", f"partition {self.partition}, epoch {self.epoch}"


class EpochStarted(PartitionEvent, frozen=True):
    """A replica read the announcement of a leader in the log, and accepted it."""

    epoch: int
    leader: str

    def line(self) -> Line:
        return self._line("epoch", f"epoch {self.epoch} of {self.leader} begins")


class StateObserved(PartitionEvent, frozen=True):
    """A replica's state, by a hash, at an applied LSN."""

    digest: str

    def line(self) -> Line:
        return self._line("state", self.digest)


class CommandApplied(PartitionEvent, frozen=True):
    """A replica applied a command to its state. Duplicates have the same `command`."""

    command: str

    def line(self) -> Line:
        return self._line("apply", self.command)


class ReplicaProgress(Event, frozen=True):
    """A replica's applied LSN, together with the tail of its log."""

    node: str
    partition: int
    applied: int
    tail: int
    is_leader: bool

    def line(self) -> Line:
        replica = f"partition {self.partition}, {'leader' if self.is_leader else 'follower'}"
        return self.node, "progress", f"{replica}: {self.applied} of {self.tail - 1}"


class ReplicaStopped(Event, frozen=True):
    """A living node no longer runs the partition."""

    node: str
    partition: int
    is_withdrawn: bool = False
    """The controller has taken the node out of the partition's replica sets."""

    def line(self) -> Line:
        return self.node, "progress", f"partition {self.partition} stopped"


class PatchAcknowledged(PartitionEvent, frozen=True):
    """A client got the acknowledgement that its write is in the partition's log, at this LSN."""

    def line(self) -> Line:
        return self.node, "patched", f"partition {self.partition}, LSN {self.lsn}"


class RecordApplied(PartitionEvent, frozen=True):
    """A replica has processed a log record. A record without a `key` changes no user state.

    `writer` and `number` identify duplicates: once a writer's record is applied, its records with
    lower numbers are duplicates.
    """

    writer: str
    number: tuple[int, int]
    key: str = ""
    value: str = ""

    def line(self) -> Line:
        what = f"{self.key} = {self.value}" if self.key else "no state"
        return self._line("record", f"{what}, {self.writer[:6]} {self.number}")


class StateDumped(PartitionEvent, frozen=True):
    """The user state that a replica holds at an LSN, as pairs of key and value.

    It is recorded when the replica's store is opened, and at the end of the run.
    """

    state: tuple[tuple[str, str], ...]

    def line(self) -> Line:
        held = f"{len(self.state)} keys at LSN {self.lsn}"
        return self.node, "store", f"partition {self.partition}: {held}"


# ---------------------------------------------------------------- snapshots and trimming


class DurabilityRule(Event, frozen=True):
    """The durability mode: where a record's effects must be stored before the log is trimmed.

    `replicas` is the number of replicas, for the modes that require all of them.
    """

    mode: str
    replicas: int


class StoreFlushed(PartitionEvent, frozen=True):
    """All that a replica has applied up to this LSN survives a crash of its host."""

    def line(self) -> Line:
        return self.node, "flushed", f"partition {self.partition} up to LSN {self.lsn}"


class SnapshotsRetained(Event, frozen=True):
    """From now on the repository names these snapshots of a partition, newest first."""

    partition: int
    lsns: tuple[int, ...]

    def line(self) -> Line:
        return "bucket", "snapshots", f"partition {self.partition}: up to LSN {self.lsns}"


# ---------------------------------------------------------------- the world


class NodeStarted(Event, frozen=True):
    node: str

    def line(self) -> Line:
        return self.node, "boot", ""


class NodeReady(Event, frozen=True):
    """A node reports that it has joined the cluster whose fingerprint is `cluster`."""

    node: str
    cluster: int = 0

    def line(self) -> Line:
        return self.node, "ready", ""


class NodeEnded(Event, frozen=True):
    """The node is gone: killed, or by its own decision."""

    node: str
    reason: str

    def line(self) -> Line:
        return self.node, "end", self.reason


class CopyCorrupted(Event, frozen=True):
    """A fault has corrupted stored data: a copy of a record, or a whole store."""

    host: str
    what: str

    def line(self) -> Line:
        return "nemesis", "damage", f"{self.host} {self.what}"


class FaultStarted(Event, frozen=True):
    fault: str

    def line(self) -> Line:
        return "nemesis", "fault", self.fault


class FaultEnded(Event, frozen=True):
    fault: str

    def line(self) -> Line:
        return "nemesis", "over", self.fault


class FaultsHealed(Event, frozen=True):
    """All faults are over and all nodes were started: from now on, liveness is checked."""

    def line(self) -> Line:
        return "world", "healed", "no fault is left; liveness is checked from now on"


class ObservationEnded(Event, frozen=True):
    """The end of the time in which liveness was checked."""

    def line(self) -> Line:
        return "world", "observed", "liveness was checked up to now"


AnyEvent = TypeVar("AnyEvent", bound=Event)


class History:
    """All events of a run, in the order in which they were seen."""

    def __init__(self) -> None:
        self.events: list[Event] = []
        self._by_kind: defaultdict[type, list[Any]] = defaultdict(list)

    def add(self, event: Event) -> None:
        assert len(self.events) < EVENTS_MAX, "more events than a run can have: find the loop"
        self.events.append(event)
        for kind in type(event).__mro__:
            self._by_kind[kind].append(event)

    def of(self, kind: type[AnyEvent]) -> Iterator[AnyEvent]:
        """The events of one kind."""
        return iter(self._by_kind[kind])

    def last(self, kind: type[AnyEvent]) -> AnyEvent | None:
        """The newest event of a kind."""
        return next(reversed(self._by_kind[kind]), None)


def _text(payload: bytes) -> str:
    return payload[:60].decode(errors="replace")
