"""Finds a consistent cut: one LSN for each log, at which the cluster could have been.

    sender     ── creates message 7 ─────────────────── deletes it from its outbox ──▶
                          ╲                            ╱
    receiver   ─────────── accepts message 7 ─────────────────────────────────────────▶

Each arrow is a dependency. If the cut has the record at its head, it must have that at its tail:

    nothing invented   or the sender would use the number again, and the receiver would drop that
    nothing lost       or no log and no outbox would have the message

A message in between stays in the outbox, and is sent again. While a dependency is violated, the cut
is lowered to just before the record that has it. The result is the highest consistent cut.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.outbox_table import messages_from
from restate_node.protocol.partition.rows.tables import TableReader
from restate_node.types.cooperative import Steps
from restate_node.types.ids import PartitionId
from restate_node.types.log.offsets import INVALID_LSN, Lsn
from restate_node.types.partitions import PartitionTable
from restate_node.types.producers import PartitionProducer
from restate_node.types.wal import Envelope, TruncateOutbox

NEVER: Final = Lsn(1 << 64)
"""The position of a record that lies above the ceiling."""
MESSAGES_PER_SCAN: Final = 64


class Dependency(NamedTuple):
    """A constraint on a cut: if it includes `lsn`, it must include `other_lsn` of `other`."""

    lsn: Lsn
    other: PartitionId
    other_lsn: Lsn


class MessageHistory:
    """The messages that one partition creates, accepts and deletes, from the floor on."""

    def __init__(self, partition: PartitionId, table: PartitionTable, rows: TableReader) -> None:
        """Start the history from `rows`, the partition's rows at the lowest possible cut."""
        self.last = tables.read_applied(rows, partition)
        self._partition = partition
        self._table = table
        self._first_number = tables.read_outbox_number(rows, partition)
        self._created: list[Lsn] = []
        self._accepted = {
            sender: [(number, INVALID_LSN)] for sender, number in tables.senders(rows, partition)
        }
        """For each sender, its rising numbers with their LSNs."""
        self._deleted: list[tuple[Lsn, PartitionId, int]] = []
        """LSN, receiver, and the highest of its messages."""

    def before(self, lsn: Lsn, envelope: Envelope, rows: TableReader) -> None:
        """Note a message from another partition, before its record is applied."""
        if isinstance(message := envelope.dedup, PartitionProducer):
            accepted = self._accepted.setdefault(message.partition, [])
            if not accepted or message.sequence > accepted[-1][0]:
                accepted.append((message.sequence, lsn))
        if isinstance(envelope.command, TruncateOutbox):
            highest = dict(self._receivers(rows, envelope.command.up_to))
            self._deleted += [(lsn, receiver, number) for receiver, number in highest.items()]

    def after(self, lsn: Lsn, rows: TableReader) -> None:
        """Note the messages that a record has created, after it was applied."""
        created = tables.read_outbox_number(rows, self._partition) - self._first_number
        self._created += [lsn] * (created - len(self._created))
        self.last = lsn

    def creation_of(self, number: int) -> Lsn:
        """The LSN at which this partition created the outbox message with this number."""
        index = number - self._first_number
        if index < 0:
            return INVALID_LSN
        return self._created[index] if index < len(self._created) else NEVER

    def acceptance_of(self, sender: PartitionId, number: int) -> Lsn:
        """The LSN at which this partition accepted the message with this number from `sender`."""
        accepted = self._accepted.get(sender, [])
        index = bisect_left(accepted, number, key=lambda pair: pair[0])
        return accepted[index][1] if index < len(accepted) else NEVER

    def needs_of_accepted(self, others: Mapping[PartitionId, MessageHistory]) -> list[Dependency]:
        """The dependencies of accepted messages: the cut must include each message's creation."""
        return [
            Dependency(lsn, sender, others[sender].creation_of(number))
            for sender, accepted in self._accepted.items()
            for number, lsn in accepted
            if lsn != INVALID_LSN
        ]

    def needs_of_deleted(self, others: Mapping[PartitionId, MessageHistory]) -> list[Dependency]:
        """The dependencies of deleted outbox messages: the cut must include their acceptance."""
        return [
            Dependency(lsn, receiver, others[receiver].acceptance_of(self._partition, number))
            for lsn, receiver, number in self._deleted
        ]

    def _receivers(self, rows: TableReader, up_to: int) -> Iterator[tuple[PartitionId, int]]:
        following = 1
        while following <= up_to and (page := messages_from(rows, following, MESSAGES_PER_SCAN)):
            for number, message in page:
                receiver = self._table.partition_of(message.partition_key)
                if number <= up_to and receiver is not None:
                    yield receiver.id, number
            following = page[-1][0] + 1


def consistent_cut(traffic: Mapping[PartitionId, MessageHistory]) -> Steps[dict[PartitionId, Lsn]]:
    """The highest consistent cut among the records that were observed."""
    needs: dict[PartitionId, list[Dependency]] = {}
    for partition, own in traffic.items():
        needs[partition] = sorted(own.needs_of_accepted(traffic) + own.needs_of_deleted(traffic))
        yield
    cut, former = {partition: own.last for partition, own in traffic.items()}, None
    while cut != former:
        former = dict(cut)
        for partition, own in needs.items():
            violated = (need.lsn for need in own if need.other_lsn > cut[need.other])
            cut[partition] = min(cut[partition], Lsn(next(violated, NEVER) - 1))
            yield
    return cut
