"""Decides whether an import may begin or continue: is the old server stopped, and this cluster new?

Driven by `tools.ctl.commands.import_`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Final

import msgspec

from restate_node.protocol.importing.seeds import release_of
from restate_node.types.execution.replays import Mismatch, MismatchCause
from restate_node.types.texts.plurals import counted

RELEASES: Final = ((1, 7), (1, 8))
START_OVER: Final = "Start this cluster's nodes with empty data directories, and import again"


class SourceReplica(msgspec.Struct, frozen=True):
    """A row of the old server's `partition_state`."""

    partition_id: int
    target_mode: str = ""
    effective_mode: str = ""
    replay_status: str = ""
    applied_log_lsn: int = 0
    target_tail_lsn: int = 0
    enabled_features: frozenset[str] = frozenset()

    @property
    def modes(self) -> set[str]:
        """What it is, and what it is to become. Restate 1.7 writes `Leader`."""
        return {self.effective_mode.lower(), self.target_mode.lower()}


class ImportProgress(msgspec.Struct, frozen=True):
    """The metadata object of the import that has begun in this cluster."""

    version: int
    held_since_ms: int
    """The hold in which it has begun. It continues in no other."""
    source: str
    """A hash of all that it copies."""
    deployments: dict[str, str] | None = None
    """The new id of each deployment. None until all are registered, and no record is sent."""
    is_proven: bool = False


def release_objection(version: str) -> str | None:
    """Why the tables of this release of Restate cannot be read, or None."""
    release = release_of(version)
    if release < RELEASES[0]:
        return (
            f"the old server has Restate {version}: upgrade it to 1.7, one minor release after the "
            "other, and run this command again"
        )
    if release > RELEASES[-1]:
        return f"the old server has Restate {version}, and only 1.7 and 1.8 can be imported"
    return None


def is_working(partitions: Collection[int], replicas: Sequence[SourceReplica]) -> bool:
    """Whether each partition of the old server has a leader."""
    return {one.partition_id for one in replicas if one.modes == {"leader"}} >= {*partitions}


def why_not_stopped(
    partitions: Collection[int], frozen: Collection[int], replicas: Sequence[SourceReplica]
) -> str | None:
    """Why the old server's tables may still change, or None."""
    led = {one.partition_id for one in replicas if one.modes != {"follower"}}
    if led:
        return f"it still leads {counted(len(led), 'partition')}"
    if thawed := {*partitions} - {*frozen}:
        return f"the leadership of {counted(len(thawed), 'partition')} is not frozen"
    for partition in partitions:
        own = [one for one in replicas if one.partition_id == partition]
        is_behind = any(
            one.replay_status != "active" or one.applied_log_lsn + 1 < one.target_tail_lsn
            for one in own
        )
        if is_behind or len({one.applied_log_lsn for one in own}) != 1:
            return f"partition {partition} has not applied its whole log yet: try again in a moment"
    return None


def target_objection(
    progress: ImportProgress | None, held_since_ms: int | None, source: str | None
) -> str | None:
    """Why an import of this source must not continue the earlier one, or None.

    `source` is None while it is not known yet.
    """
    if progress is None:
        return None
    if progress.held_since_ms != held_since_ms:
        return "this cluster was released after an import, so another one could undo its writes"
    if source not in (None, progress.source):
        return f"the old server's data has changed since this import began. {START_OVER}"
    return None


def is_misfit(mismatch: Mismatch, statuses: Iterable[str]) -> bool:
    """Whether the replay check has shown a fault, in invocations with these former statuses.

    A handler that was being retried, or was paused, may raise the error that it raised there.
    """
    if mismatch.cause is MismatchCause.RAISES:
        return any(status == "suspended" for status in statuses)
    return mismatch.doubt is None


def release_refusal(progress: ImportProgress | None, held_since_ms: int | None) -> str | None:
    """Why the cluster's hold must not end, or None."""
    if progress is None or progress.is_proven or progress.held_since_ms != held_since_ms:
        return None
    return (
        "an import has not ended, so handlers would run on a part of their data: run "
        "`restatectl import` again, or start the nodes with empty data directories"
    )
