"""Events of a history about the cluster as a whole: orders of operators, and the answers and states
that they get. See `history`.
"""

from __future__ import annotations

from dataclasses import dataclass

from restate_node.sim.history.events import Event, Line


class CommandResult(Event, frozen=True):
    """A command succeeded or was refused, with the text that the operator reads."""

    text: str

    def line(self) -> Line:
        return "operator", "operator", self.text


class ReplicationRequested(Event, frozen=True):
    """An operator orders this many replicas of each partition."""

    copies: int


class TrimRequested(Event, frozen=True):
    """An operator requested a trim of a log up to `lsn`, regardless of the durability mode."""

    log: int
    lsn: int

    def line(self) -> Line:
        return "operator", "trim", f"log {self.log} up to LSN {self.lsn}, by order"


class SnapshotTrimRequested(Event, frozen=True):
    """An operator has requested a snapshot, and a trim of the log up to that snapshot."""

    log: int


class StatusReported(Event, frozen=True):
    """A node has reported the status of the cluster.

    `healthy` means that all nodes are alive, all partitions have a leader, and all replicas have
    caught up.
    """

    healthy: bool

    def line(self) -> Line:
        return "operator", "status", "all is well" if self.healthy else "something is wrong"


@dataclass(frozen=True, slots=True)
class NodeObserved:
    """A node as the metadata describes it. Only `is_there` comes from the simulator."""

    id: int
    name: str
    storage: str
    worker: str
    is_there: bool = True

    @property
    def host(self) -> str:
        """The name of the node's host. A further member's name begins with that of the first."""
        return self.name.partition("/")[0]


@dataclass(frozen=True, slots=True)
class LogObserved:
    """The open segment of a log."""

    log: int
    segment: int
    copies: int
    nodeset: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class PartitionObserved:
    """A partition's replicas, the node that reports to lead it, and the appointed leader.

    `is_bound` says whether the partition is pinned or frozen.
    """

    partition: int
    replicas: tuple[int, ...]
    leader: int | None
    epoch: int
    is_bound: bool = False
    wanted: tuple[int, ...] = ()
    working: tuple[int, ...] = ()
    """The nodes on which the partition has caught up, in a sound store."""
    is_moving: bool = False


class ClusterObserved(Event, frozen=True):
    """The state of the cluster at one moment.

    `copies` and `replicas` are the configured replication of logs and of partitions. `voters` are
    the voters of the metadata store.
    """

    nodes: tuple[NodeObserved, ...]
    logs: tuple[LogObserved, ...]
    partitions: tuple[PartitionObserved, ...]
    copies: int
    replicas: int = 0
    voters: tuple[int, ...] = ()

    def line(self) -> Line:
        placement = " ".join(
            f"{p.partition}:{list(p.replicas)}>{p.leader}" for p in self.partitions
        )
        return "operator", "survey", f"replicas and leaders {placement}"


@dataclass(frozen=True, slots=True)
class DiskObserved:
    """The disk of a host: for each log the number of stored batches, and the directories."""

    host: str
    batches: tuple[tuple[int, int], ...]
    directories: tuple[str, ...] = ()


class DisksObserved(Event, frozen=True):
    """The disks of all living nodes, after the last write of a client."""

    disks: tuple[DiskObserved, ...]

    def line(self) -> Line:
        held = " ".join(f"{disk.host}:{dict(disk.batches)}" for disk in self.disks)
        return "operator", "disks", f"batches of each log {held}"


class StoreDeleted(Event, frozen=True):
    """A process deletes its store of a partition that has moved away."""

    node: str
    partition: int

    def line(self) -> Line:
        return self.node, "store", f"of partition {self.partition} deleted"


class StoreRequested(Event, frozen=True):
    """A process lacks a usable store, and so needs a snapshot, a peer's store or the whole log."""

    node: str
    partition: int


class RebootStarted(Event, frozen=True):
    """A host of a sound cluster goes down. It returns with its disk, and no other fault follows."""

    host: str

    def line(self) -> Line:
        return self.host, "fault", "reboot"


class RebootEnded(Event, frozen=True):
    """All replicas have caught up again, or the time for that is over."""

    has_recovered: bool


class QuiescenceStarted(Event, frozen=True):
    """From now on nothing happens from outside: no faults, no operators, no writers."""


class QuiescenceEnded(Event, frozen=True):
    """The time without external events has ended."""


class TimingFaultsStarted(Event, frozen=True):
    """From here on clocks may be wrong and nodes slow, but all of them live and are connected."""


class TimingFaultsEnded(Event, frozen=True):
    """The time of wrong clocks and slow nodes has ended."""
