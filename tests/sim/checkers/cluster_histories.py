"""Good and bad histories of what a cluster keeps, trims, and owes at rest; see `test_checkers`."""

from __future__ import annotations

from dataclasses import replace

from restate_node.sim.history.cluster import (
    ClusterObserved,
    DiskObserved,
    DisksObserved,
    LogObserved,
    NodeObserved,
    PartitionObserved,
    QuiescenceEnded,
    QuiescenceStarted,
    RebootEnded,
    RebootStarted,
    ReplicationRequested,
    SnapshotTrimRequested,
    StatusReported,
    StoreDeleted,
    StoreRequested,
    TimingFaultsEnded,
    TimingFaultsStarted,
    TrimRequested,
)
from restate_node.sim.history.disks import DiskFilled, RepositoryFailed
from restate_node.sim.history.events import (
    AppendStarted,
    ChainObserved,
    CopyCorrupted,
    DurabilityRule,
    EpochStarted,
    Event,
    FaultsHealed,
    NodeReady,
    PatchAcknowledged,
    RecordApplied,
    RecordRead,
    ReplicaProgress,
    SegmentObserved,
    SnapshotsRetained,
    StateDumped,
    StoreFlushed,
    TrimStarted,
)


def rule(mode: str, replicas: int = 2) -> Event:
    return DurabilityRule(0.0, mode, replicas)


def kept(*lsns: int, at: float = 2.0) -> Event:
    return SnapshotsRetained(at, 0, lsns)


def deleted(node: str) -> Event:
    return StoreDeleted(2.0, node, 0)


def flushed(lsn: int, node: str = "n1#1") -> Event:
    return StoreFlushed(1.0, node, 0, lsn)


def trim(lsn: int, log: int = 0) -> Event:
    return TrimStarted(3.0, "n1#1", log, lsn)


FULL, ONCE_FULL = DiskFilled(2.0, "n3", 100.0), DiskFilled(2.0, "n3", 5.0)
OUTAGE, PAST_OUTAGE = RepositoryFailed(2.0, 100.0), RepositoryFailed(2.0, 5.0)


def late_trim(lsn: int, *faults: Event, mode: str = "balanced") -> list[Event]:
    """After a minute. The snapshots reach LSNs 3 and 5, and the disks of the replicas 7 and 9."""
    stored = [flushed(9), flushed(7, "n2#1"), kept(5, 3)]
    return [rule(mode), *stored, *faults, TrimStarted(60.0, "n1#1", 0, lsn)]


def record(
    lsn: int, number: int, key: str = "", value: str = "", node: str = "n1#1", writer: str = "w"
) -> RecordApplied:
    return RecordApplied(1.0, node, 0, lsn, writer, (0, number), key, value)


def dump(lsn: int, **state: str) -> Event:
    return StateDumped(5.0, "n2#1", 0, lsn, tuple(state.items()))


def read(payload: bytes, at: float = 5.0) -> Event:
    return RecordRead(at, "n2#1", 1, 900, 1, payload)


NODES = tuple(NodeObserved(i, f"n{i}", "read-write", "active") for i in (1, 2, 3))
ONE_HOST = NODES[0], replace(NODES[1], name="n1/member-2")
LOG = LogObserved(0, 4, 2, (1, 2))
PLACED = PartitionObserved(0, (1, 2), 1, 3, wanted=(1,))


def seen(
    *partitions: PartitionObserved,
    nodes: tuple[NodeObserved, ...] = NODES,
    log: LogObserved = LOG,
    at: float = 20.0,
    copies: int = 2,
) -> Event:
    return ClusterObserved(at, nodes, (log,), partitions or (PLACED,), copies)


def with_node_3(**change: str) -> tuple[NodeObserved, ...]:
    return (*NODES[:2], replace(NODES[2], **change))


def led_by(*leaders: int, bound: bool = False) -> list[PartitionObserved]:
    return [PartitionObserved(i, (1, 2, 3), leader, 1, bound) for i, leader in enumerate(leaders)]


def opened(segment: int, at: float) -> Event:
    return ChainObserved(at, "n1#1", segment + 1, 0, (SegmentObserved(segment, 1 + segment),))


def began(epoch: int, at: float) -> Event:
    return EpochStarted(at, "n1#1", 0, 9 + epoch, epoch, "N1:1")


def quiet(*events: Event) -> list[Event]:
    return [QuiescenceStarted(50.0), *events, QuiescenceEnded(92.0)]


def strained(*events: Event) -> list[Event]:
    return [began(1, 20.0), TimingFaultsStarted(92.0), *events, TimingFaultsEnded(104.0)]


def polls(applied: int, *, leads: bool, node: str = "n1#1") -> list[Event]:
    """One replica, looked at every second from 10 to 20 s."""
    return [ReplicaProgress(10.0 + i, node, 0, applied, applied + 1, leads) for i in range(11)]


def behind(*later: Event) -> list[Event]:
    """A history of two replicas, one of which lacks an acknowledged patch, followed by `later`."""
    both = [*polls(8, leads=True), *polls(7, leads=False, node="n3#1")]
    acknowledged = PatchAcknowledged(11.0, "n2#1", 0, 8)
    return [acknowledged, *sorted(both, key=lambda event: event.at), WELL, *later]


def redundant(*working: int, nodes=NODES, voters=(1, 2, 3), replicas: int = 2) -> list[Event]:
    placed = replace(PLACED, working=working)
    return [FaultsHealed(9.0), ClusterObserved(20.0, nodes, (LOG,), (placed,), 2, replicas, voters)]


def disk(mode: str, log: int, batches: int, *directories: str) -> list[Event]:
    return [rule(mode), DisksObserved(30.0, (DiskObserved("n1", ((log, batches),), directories),))]


def written(*times: float) -> list[Event]:
    return [*(PatchAcknowledged(at, "n1#1", 0, 8) for at in times), FaultsHealed(9.0), seen()]


WELL = StatusReported(20.0, healthy=True)

GOOD: dict[str, list[list[Event]]] = {
    "P18": [[flushed(9), flushed(9, "n2#1"), deleted("n1#2")]],
    "M6": [[NodeReady(1.0, "n1#1", 7), NodeReady(2.0, "n2#1", 7), NodeReady(9.0, "n1#2", 7)]],
    "L6": [
        [rule("balanced"), flushed(9), kept(8), trim(8)],
        [rule("snapshot-only"), kept(8, 5), trim(5)],
        [rule("replica-set-only"), flushed(9), flushed(7, "n2#4"), trim(7)],
        [rule("snapshot-and-replica-set"), kept(8), flushed(9), flushed(7, "n2#4"), trim(7)],
        [rule("replica-set-only"), ReplicationRequested(0.5, 1), flushed(9), trim(9)],
        [rule("none"), TrimRequested(2.0, 0, 9), trim(9)],
        [rule("snapshot-only"), SnapshotTrimRequested(1.0, 0), kept(8, 5), trim(8)],
        [rule("none"), trim(50, log=900)],
        [rule("balanced"), flushed(9), kept(8), trim(8), kept(9, 8, at=4.0)],
        late_trim(5, FULL, ONCE_FULL),
        late_trim(7, FULL, OUTAGE),
    ],
    "L7": [
        [AppendStarted(1.0, "n1#1", 900, b"a"), CopyCorrupted(2.0, "n3", "data"), read(b"a")],
        [CopyCorrupted(2.0, "n3", "data"), record(1, 1, "k", "v"), record(1, 1, "k", "v", "n2#1")],
    ],
    "S1": [[kept(5), kept(7, 5), kept(7)]],
    "P8": [
        [
            record(1, 0, writer=""),
            record(2, 1, "k", "a"),
            record(3, 1, "k", "b"),
            record(4, 2, "j", "c"),
            dump(3, k="a"),
            dump(4, k="a", j="c"),
            dump(1),
        ]
    ],
    "H1": [
        behind(ReplicaProgress(21.0, "n1#1", 0, 8, 9, True)),
        [
            *polls(8, leads=True)[:6],
            ReplicaProgress(15.5, "n3#1", 0, 2, 9, False),  # removed, and added again at 20.4
            *polls(8, leads=True)[6:],
            PatchAcknowledged(11.0, "n2#1", 0, 8),
            WELL,
            ReplicaProgress(20.4, "n3#1", 0, 2, 9, False),
            ReplicaProgress(21.0, "n3#1", 0, 8, 9, False),
        ],
        [*polls(8, leads=True), PatchAcknowledged(11.0, "n2#1", 0, 8), WELL],
        [*polls(8, leads=True), PatchAcknowledged(19.0, "n2#1", 0, 9), WELL],
        [*polls(8, leads=False), StatusReported(20.0, healthy=False)],
        [*polls(8, leads=False), EpochStarted(19.0, "n1#1", 0, 9, 2, "N1:1"), WELL],
        [
            *polls(8, leads=True),
            ReplicaProgress(15.0, "n3#1", 0, 2, 9, False),
            PatchAcknowledged(11.0, "n2#1", 0, 8),
            WELL,
        ],
    ],
    "C1": [
        [FaultsHealed(9.0), seen()],
        [FaultsHealed(9.0), seen(nodes=with_node_3(storage="read-only"))],
        [FaultsHealed(9.0), seen(log=LogObserved(900, 1, 1, (3,)))],
        [FaultsHealed(9.0), seen(copies=4)],
        [seen(log=LogObserved(0, 4, 1, (3,)))],
    ],
    "C2": [
        quiet(opened(1, 60.0), opened(1, 85.0), began(2, 60.0), began(2, 88.0), seen(at=91.0)),
        quiet(seen(at=51.0), seen(replace(PLACED, replicas=(2, 3)), at=81.0)),
        [QuiescenceStarted(50.0), opened(1, 60.0), opened(2, 82.0), QuiescenceEnded(70.0)],
    ],
    "C3": [
        [FaultsHealed(9.0), seen(nodes=with_node_3(worker="draining"))],
        [FaultsHealed(9.0), seen(PLACED)],
    ],
    "C4": [
        [FaultsHealed(9.0), seen(*led_by(1, 1, 1, 2, 3))],
        [FaultsHealed(9.0), seen(*led_by(1, 1, 1, 1, 1, bound=True))],
        [seen(*led_by(1, 1, 1, 1, 1))],
    ],
    "C5": [
        [FaultsHealed(9.0), seen(PLACED)],
        [FaultsHealed(9.0), seen(replace(PLACED, leader=None, wanted=()))],
        [seen(replace(PLACED, wanted=()))],
    ],
    "C6": [
        strained(began(1, 95.0)),
        [*strained(), began(2, 105.0)],
        quiet(began(1, 60.0), began(2, 70.0)),
    ],
    "C7": [
        redundant(1, 2),
        redundant(1, 2, nodes=with_node_3(is_there=False), voters=(1, 2), replicas=3),
        redundant(1, 2, nodes=with_node_3(worker="draining"), replicas=3),
        redundant(1, 2, nodes=with_node_3(name="n1/member-2"), voters=(1, 2)),
    ],
    "C8": [
        redundant(1, 2),
        [ClusterObserved(20.0, ONE_HOST, (), (replace(PLACED, is_moving=True),), 2)],
        redundant(1, 2, nodes=with_node_3(name="n1/member-2"), voters=(1, 2)),
    ],
    "C9": [[StoreRequested(1.0, "n2#1", 0), RebootStarted(5.0, "n1"), RebootEnded(25.0, True)]],
    "D1": [
        disk("replica-set-only", 0, 2, "db"),
        disk("replica-set-only", 900, 50),
        disk("snapshot-only", 0, 50),
        [*disk("none", 0, 1, "db-snapshots/0/5"), *disk("none", 0, 1, "db-snapshots/0/9")],
    ],
    "V4": [written(3.0, 11.0), written()],
}

BAD: dict[str, list[list[Event]]] = {
    "P18": [
        [flushed(9), flushed(8, "n2#1"), deleted("n1#2")],
        [flushed(9), flushed(9, "n2#1"), deleted("n1#1"), deleted("n2#1")],
    ],
    "M6": [[NodeReady(1.0, "n1#1", 7), NodeReady(2.0, "n2#1", 8)]],
    "L6": [
        [rule("balanced"), flushed(9), kept(8), trim(9)],
        [rule("balanced"), kept(8), trim(8)],
        [rule("balanced"), flushed(9), trim(3)],
        [rule("snapshot-only"), kept(8, 5), trim(8)],
        [rule("replica-set-only"), flushed(9), trim(7)],
        [rule("replica-set-only"), flushed(9), flushed(9, "n1#2"), trim(7)],
        [rule("snapshot-and-replica-set"), kept(8), flushed(9), flushed(6, "n2#4"), trim(7)],
        [rule("none"), kept(9), flushed(9), trim(1)],
        [rule("none"), TrimRequested(2.0, 0, 9), trim(10)],
        [rule("balanced"), flushed(9), kept(8), trim(8), kept(7, at=4.0)],
        late_trim(5, ONCE_FULL),
        late_trim(7, FULL),
        late_trim(7, FULL, PAST_OUTAGE),
        late_trim(7, ONCE_FULL, OUTAGE),
        late_trim(8, FULL, OUTAGE),
        late_trim(7, FULL, OUTAGE, mode="snapshot-only"),
    ],
    "L7": [
        [AppendStarted(1.0, "n1#1", 900, b"a"), CopyCorrupted(2.0, "n3", "data"), read(b"b")],
        [CopyCorrupted(2.0, "n3", "data"), record(1, 1, "k", "v"), record(1, 1, "k", "w", "n2#1")],
    ],
    "S1": [[kept(7), kept(5)], [kept(7, 5), kept(9), kept(8, 5)]],
    "P8": [
        [record(1, 1, "k", "a"), dump(1)],
        [record(1, 1, "k", "a"), dump(1, k="b")],
        [record(1, 1, "k", "a"), dump(1, k="a", j="c")],
        [record(1, 2, "k", "a"), record(2, 1, "k", "b"), dump(2, k="b")],
        [record(1, 1, "k", "a"), record(3, 2, "j", "c"), dump(3, k="a", j="c")],
    ],
    "H1": [
        [*polls(8, leads=False), WELL],
        behind(ReplicaProgress(21.0, "n3#1", 0, 7, 9, False)),
        [*polls(8, leads=False), EpochStarted(13.0, "n1#1", 0, 9, 2, "N1:1"), WELL],
    ],
    "C1": [
        [FaultsHealed(9.0), seen(log=LogObserved(0, 4, 1, (1, 2)))],
        [FaultsHealed(9.0), seen(log=LogObserved(0, 4, 2, (1,)))],
        [
            FaultsHealed(9.0),
            seen(nodes=with_node_3(storage="read-only"), log=LogObserved(0, 4, 2, (2, 3))),
        ],
        [FaultsHealed(9.0), seen(log=LogObserved(0, 4, 2, (1, 4)))],
    ],
    "C2": [
        quiet(opened(1, 60.0), opened(2, 82.0)),
        quiet(began(2, 60.0), began(3, 81.0)),
        quiet(seen(at=81.0), seen(replace(PLACED, replicas=(2, 3)), at=91.0)),
    ],
    "C3": [
        [
            FaultsHealed(9.0),
            seen(replace(PLACED, replicas=(2, 3)), nodes=with_node_3(worker="draining")),
        ],
        [FaultsHealed(9.0), seen(replace(PLACED, leader=3), nodes=with_node_3(worker="disabled"))],
    ],
    "C4": [
        [FaultsHealed(9.0), seen(*led_by(1, 1, 1, 1, 3))],
        [FaultsHealed(9.0), seen(*led_by(1, 1, 1, 1), nodes=NODES[:2])],
    ],
    "C5": [
        [FaultsHealed(9.0), seen(replace(PLACED, wanted=()))],
        [FaultsHealed(9.0), seen(replace(PLACED, wanted=(1, 2)))],
        [FaultsHealed(9.0), seen(replace(PLACED, wanted=(2,)))],
        [FaultsHealed(9.0), seen(replace(PLACED, leader=None))],
    ],
    "C6": [strained(began(2, 95.0))],
    "C7": [
        redundant(1),
        redundant(1, 3),
        redundant(1, 2, replicas=3),
        redundant(1, 2, voters=(1, 2)),
    ],
    "C8": [
        redundant(1, 2, nodes=with_node_3(name="n1/member-2")),
        [ClusterObserved(20.0, ONE_HOST, (LOG,), (), 2)],
        [ClusterObserved(20.0, ONE_HOST, (), (PLACED,), 2)],
    ],
    "C9": [
        [RebootStarted(5.0, "n1"), StoreRequested(11.0, "n2#1", 0)],
        [RebootStarted(5.0, "n1"), RebootEnded(50.0, False)],
    ],
    "D1": [disk("replica-set-only", 0, 50), disk("none", 0, 1, "db-damaged")],
    "V4": [written(3.0, 8.0)],
}
