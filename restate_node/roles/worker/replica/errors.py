"""Errors that stop a processor. It retries after growing pauses, and the node keeps running."""

from __future__ import annotations

from restate_node.roles.worker.replica.command_names import COMMAND_NAMES
from restate_node.types import wal
from restate_node.types.diagnosis.facts import BlockedReason
from restate_node.types.execution.invocations import id_text
from restate_node.types.ids import PlainNodeId, plain_text
from restate_node.types.log.offsets import Lsn
from restate_node.types.log.storage_marker import RESTORE_ADVICE


class ProcessorBlocked(Exception):
    """An immediate retry would fail, too: an operator or another node must act first."""


class TrimGapEncountered(Exception):
    """The records that this store lacks, up to `last`, were trimmed: a snapshot must bring them."""

    def __init__(self, last: Lsn) -> None:
        super().__init__(f"a log trim gap was encountered: records up to LSN {last} are gone")
        self.last = last


class UnrecoverableTrimGap(ProcessorBlocked):
    """No source has the trimmed records. The texts are those of Restate, and are logged as such."""

    advice = (
        "run `restatectl doctor`: this replica needs a snapshot, or with "
        "worker.snapshots.from-peers the store of a running replica; if no node has that store, "
        f"{RESTORE_ADVICE}"
    )


class NoRepository(UnrecoverableTrimGap):
    """The records were trimmed, and no snapshot repository is configured."""

    def __init__(self) -> None:
        super().__init__(
            "A log trim gap was encountered, but no snapshot repository is configured!"
        )


class NoSnapshotAvailable(UnrecoverableTrimGap):
    """The records were trimmed, and the repository has no snapshot of the partition."""

    def __init__(self) -> None:
        super().__init__(
            "A log trim gap was encountered, but no snapshot is available for this partition!"
        )


class SnapshotBeforeTarget(UnrecoverableTrimGap):
    """The records were trimmed, and all snapshots end before the trim point."""

    def __init__(self) -> None:
        super().__init__("The latest available snapshot is from an LSN before the target LSN!")


class UnusableSnapshot(ProcessorBlocked):
    """The snapshot holds another range of keys than this partition."""


class StoreAheadOfLog(ProcessorBlocked):
    """The store has applied records that the log does not have. The log has lost data, or the store
    belongs to another log."""

    def __init__(self, applied: Lsn, tail: Lsn) -> None:
        super().__init__(
            f"the store has applied LSN {applied}, but the log ends before {tail}. It stays until "
            "another replica can send its store. If the log has lost records, this store may be "
            f"their only copy: {RESTORE_ADVICE}. If it belongs to another log, move it away"
        )


class CorruptPartitionStore(ProcessorBlocked):
    """The files of the store are corrupted. They stay until there is a source for a new store."""

    def __init__(self, cause: Exception) -> None:
        super().__init__(
            f"the store is damaged ({cause}), and no snapshot, replica or log has its records: "
            "they are out of reach. Start a node with another replica of this partition, or else "
            f"{RESTORE_ADVICE}"
        )


class NoRecoverySource(ProcessorBlocked):
    """A store must be replaced, and nothing can give a new one."""


class RebuildRequested(Exception):
    """An operator wants the store replaced.

    Raising it restarts the processor. The same object then tells the operator's call how the
    rebuild went.
    """

    def __init__(self, source: PlainNodeId | None, *, is_disputed: bool) -> None:
        super().__init__("an operator has ordered it")
        self.source = source
        self.is_disputed = is_disputed
        """Whether the replicas differ, so that this store may be the right one after all."""
        self.is_done = False
        self.failure: str | None = None
        self.kept_in: str | None = None

    @property
    def without_source(self) -> str:
        """The message that refuses to rebuild a store, because nothing can supply its rows."""
        if self.source is not None:
            lack = f"{plain_text(self.source)} has no replica of the partition that has caught up"
        elif self.is_disputed:
            lack = "the replicas differ, and the log is not whole: name the right one with --from"
        else:
            lack = "no other replica, snapshot or whole log has its records: start or add a replica"
        return f"the store stays as it is, because {lack}"


class RecordNotApplied(Exception):
    """Applying a record has raised an exception: a defect of this release. To skip the record would
    make this replica differ from others.
    """

    def __init__(self, lsn: Lsn, command: wal.Command, error: Exception) -> None:
        self.lsn = lsn
        self.command = COMMAND_NAMES[type(command)]
        self.invocation = _invocation_of(command)
        of = "" if self.invocation is None else f" of {self.invocation}"
        super().__init__(
            f"LSN {lsn}, {self.command}{of}, cannot be applied ({type(error).__name__}: {error}): "
            "report this, and start a release that has the correction"
        )


def _invocation_of(command: wal.Command) -> str | None:
    if isinstance(command, wal.Invoke):
        return id_text(command.invocation.id)
    named = getattr(command, "invocation", None)
    return None if named is None else id_text(named)


class UnreadableRecord(ProcessorBlocked):
    """A record cannot be decoded; to skip it would make this replica differ from others."""

    def __init__(self, lsn: Lsn, reason: str) -> None:
        super().__init__(f"LSN {lsn}: {reason}")


def obstacle_of(cause: BaseException) -> BlockedReason:
    """The kind of a failure, for a diagnosis."""
    if isinstance(cause, UnrecoverableTrimGap):
        return BlockedReason.TRIM_GAP
    if isinstance(cause, RecordNotApplied | UnreadableRecord):
        return BlockedReason.RECORD
    return BlockedReason.DAMAGE if isinstance(cause, NoRecoverySource) else BlockedReason.OTHER
