"""Events of a history about full disks, a failing repository, and a failing disk. See `history`."""

from __future__ import annotations

from math import inf

from restate_node.sim.history.events import Event


class DiskFilled(Event, frozen=True):
    """A disk has little space from now on, for `seconds`."""

    host: str
    seconds: float = inf


class RepositoryFailed(Event, frozen=True):
    """Snapshots cannot be published from now on, for `seconds`."""

    seconds: float = inf


class DiskFailureStarted(Event, frozen=True):
    """The last part of a run begins, in which one disk fails."""

    process: str


class FailingDiskObserved(Event, frozen=True):
    """The node of the disk, when the cluster has had time to leave it."""

    process: str
    duties: tuple[str, ...]
    """What the node still leads."""
    is_ready: bool
    unanswered: tuple[int, ...]
    """The partitions that have not taken a write through another node."""


class RecoveredDiskObserved(Event, frozen=True):
    """The node of the failing disk, when that has worked again for a while."""

    process: str
    is_ready: bool
