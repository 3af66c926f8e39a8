"""Deliberate bugs in storing, trimming and restoring state."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any

from restate_node.cluster.store_generations import StoreGenerations
from restate_node.protocol.log import durability
from restate_node.protocol.log.quorum import FMajority, NodesetChecker
from restate_node.protocol.log.read_cursor import TrimGap
from restate_node.protocol.partition.rows import tables
from restate_node.roles.log_server import log_store
from restate_node.roles.log_server.service import LogServer
from restate_node.roles.worker.replica import store_cleanup
from restate_node.roles.worker.replica.applier import READ_BYTES_MAX, LogApplier
from restate_node.roles.worker.replica.bootstrap import Bootstrap
from restate_node.roles.worker.snapshots import transfer as snapshot_transfer
from restate_node.roles.worker.snapshots.repository import SnapshotRepository
from restate_node.runtime.ports import Unconditional
from restate_node.runtime.simulated.patching import Original
from restate_node.sim.mutant import mutant
from restate_node.types.ids import PartitionId, PlainNodeId
from restate_node.types.log.offsets import Lsn
from restate_node.types.options.choices import DurabilityMode


@mutant(durability, "durable_point")
def trim_past_durable_point(
    _: Original, mode: DurabilityMode, archived: Lsn | None, replicas: Sequence[Lsn | None]
) -> Lsn | None:
    """A log is trimmed up to what the furthest replica has, whatever the mode demands (L6)."""
    known = [lsn for lsn in (archived, *replicas) if lsn]
    return max(known) if known and mode is not DurabilityMode.NONE else None


@mutant(store_cleanup, "is_redundant")
def last_copy_deleted(*_: object) -> bool:
    """The store of a moved partition is deleted before the new replicas have flushed (P18)."""
    return True


@mutant(snapshot_transfer, "_difference")
def import_short_file(*_: object) -> None:
    """A downloaded file becomes part of the state whatever its length and SHA-256 are (V2)."""


@mutant(SnapshotRepository, "_read_latest")
async def latest_without_condition(
    inner: Original, repository: SnapshotRepository, partition: PartitionId
) -> Any:
    """latest.json is written without a condition: a node that was frozen while it published
    replaces a newer snapshot by an older one (S1, L6).
    """
    return replace(await inner(repository, partition), condition=Unconditional())


@mutant(LogApplier, "run")
async def skip_trim_gap(_: Original, replay: Any) -> None:
    """A replica that starts behind the trim point goes on behind the gap (P1, P8)."""
    # The applied LSN moves over the gap, and nothing else does.
    while True:
        for delivery in await replay._reader.next(READ_BYTES_MAX):
            if isinstance(delivery, TrimGap):
                transaction = replay._store.begin()
                row = tables.write_applied(replay._partition.id, delivery.last)
                transaction.put([row])
                replay._store.commit(transaction)
            else:
                await replay._apply_run(delivery)


@mutant(NodesetChecker, "f_majority")
def data_loss_node_authoritative(
    inner: Original, checker: NodesetChecker, nodes: Iterable[PlainNodeId]
) -> FMajority:
    """A node of a nodeset in state data-loss counts for an f-majority as if it had said that
    it has nothing: the tail is found below what was acknowledged (L1, L2, L3).
    """
    lost: frozenset[PlainNodeId] = checker._lost  # pyright: ignore[reportPrivateUsage]
    answered = checker.effective.intersection(nodes) | lost
    needed = max(1, len(checker.effective) - checker.replication.copies + 1)
    return FMajority.SUCCESS if len(answered) >= needed else inner(checker, nodes)


@mutant(log_store, "_checksum")
def rot_unnoticed(*_: object) -> int:
    """Stored records are read back without a look at their checksums (L7)."""
    return 0


@mutant(Bootstrap, "condemn")
def damaged_store_stays(*_: object) -> None:
    """A replica opens its corrupted store again and again (C7)."""


@mutant(LogServer, "delete")
def missed_trim_is_kept(*_: object) -> None:
    """A log server keeps the records of a segment that was trimmed while it was away (D1)."""


@mutant(StoreGenerations, "is_behind")
def older_copy_serves(*_: object) -> bool:
    """A node votes, and answers for the log, with an older copy of its stores (L1, L2, M4)."""
    return False
