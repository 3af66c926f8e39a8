"""Applies one record to the tables of a partition.

    record ─▶ seen before? ─yes─▶ skip                      ┐
                   │no                                      ├─▶ applied LSN moves, in any case
                   ▼                                        │
              command ─▶ mutations, number of its writer    ┘
                      └▶ effects

Deterministic: the result depends only on the record and the tables, not on a clock, random numbers
or the order of a set. All replicas rely on that: they share the log and never compare their tables.

Driven by the partition processor, which writes all mutations of a batch at once (P3).
"""

from __future__ import annotations

from typing import assert_never

from restate_node.protocol.dedup import is_new, number_of, producer_of
from restate_node.protocol.partition import tables
from restate_node.protocol.partition.commands import notifications, operate, schedules
from restate_node.protocol.partition.commands.announce_leader import announce_leader
from restate_node.protocol.partition.commands.flow import change_rules
from restate_node.protocol.partition.commands.ingest import drain_backlog, ingest
from restate_node.protocol.partition.commands.invoke import invoke
from restate_node.protocol.partition.commands.patch_state import (
    patch_state,
    patch_state_in_turn,
)
from restate_node.protocol.partition.commands.progress import progress
from restate_node.protocol.partition.commands.update_durability import update_durability
from restate_node.protocol.partition.commands.values import keep_piece, release_sent
from restate_node.protocol.partition.effects import Effect
from restate_node.protocol.partition.lifecycle import start_admitted
from restate_node.protocol.partition.machine import JournalCodec, Machine
from restate_node.protocol.partition.transaction import Transaction
from restate_node.types import wal
from restate_node.types.data_format import Format
from restate_node.types.ids import PartitionId
from restate_node.types.log.offsets import Lsn
from restate_node.types.partitions import Partition


def apply(
    partition: Partition,
    codec: JournalCodec,
    lsn: Lsn,
    envelope: wal.Envelope,
    transaction: Transaction,
) -> list[Effect]:
    """Apply the record at that LSN, which MUST be the one after the last applied."""
    transaction.put([tables.write_applied(partition.id, lsn)])
    if envelope.dedup is not None and not _admit(partition.id, envelope.dedup, transaction):
        return []
    machine = Machine(partition, codec, transaction, envelope.at_ms)
    _perform(machine, envelope.partition_key, envelope.command)
    for partition_key, message in machine.messages:  # each may append further ones
        _perform(machine, partition_key, message)
    release_sent(machine, envelope.dedup)
    if machine.scheduler is not None:
        start_admitted(machine)
    return machine.effects


def raise_format(partition: PartitionId, written: int, transaction: Transaction) -> None:
    """The next record has that format. From now on all replicas may write rows in it, and a release
    that does not know it opens neither this store nor its snapshots.
    """
    if written > Format.FIRST and written > tables.read_format(transaction, partition):
        transaction.put([tables.write_format(partition, written)])


def _perform(machine: Machine, partition_key: int, command: wal.Command) -> None:
    match command:
        case wal.Invoke():
            invoke(machine, command)
        case wal.AttemptProgress():
            progress(machine, command)
        case wal.Respond():
            notifications.take_response(machine, command)
        case wal.Notify():
            notifications.take_signal(machine, command)
        case wal.NotifyInPieces():
            notifications.take_signal_in_pieces(machine, command)
        case wal.FireTimer():
            notifications.fire_timer(machine, command)
        case wal.KeepPiece():
            keep_piece(machine, command)
        case wal.AttachTo():
            notifications.attach_to(machine, command)
        case wal.TruncateOutbox():
            notifications.truncate_outbox(machine, command)
        case wal.Operate():
            operate.operate(machine, command)
        case wal.ChangeRules():
            change_rules(machine, command)
        case wal.PauseQueue():
            machine.flow.pause(command.queue, command.is_paused)
        case wal.Terminate():
            operate.terminated(machine, command)
        case wal.PatchStateInTurn():
            patch_state_in_turn(machine, partition_key, command)
        case wal.PatchState():
            patch_state(machine, partition_key, command)
        case wal.ChangeSchedule():
            schedules.change_schedule(machine, command)
        case wal.AdvanceSchedule():
            schedules.advance_schedule(machine, command)
        case wal.Ingest():
            ingest(machine, command)
        case wal.DrainBacklog():
            drain_backlog(machine, command)
        case wal.AnnounceLeader():
            announce_leader(machine, command)
        case wal.UpdateDurability():
            update_durability(machine, command)
        case _:
            assert_never(command)


def _admit(partition: PartitionId, dedup: wal.Dedup, transaction: Transaction) -> bool:
    producer, number = producer_of(dedup), number_of(dedup)
    if not is_new(tables.read_highest(transaction, partition, producer), number):
        return False
    transaction.put([tables.write_highest(partition, producer, number)])
    return True
