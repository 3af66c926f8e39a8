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
    """The state of the node with the failing disk, after the cluster had time to fail over."""

    process: str
    duties: tuple[str, ...]
    """What the node still leads."""
    is_ready: bool
    unanswered: tuple[int, ...]
    """The partitions that have not taken a write through another node."""


class RecoveredDiskObserved(Event, frozen=True):
    """The state of the node whose disk had failed, after the disk has worked again for a while."""

    process: str
    is_ready: bool
