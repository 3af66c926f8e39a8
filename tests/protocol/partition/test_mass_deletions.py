"""Long journals and large states are deleted as ranges, with the same result as row by row."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from restate_node.protocol.partition import apply_context
from restate_node.protocol.partition.apply import apply
from restate_node.protocol.partition.apply_context import SINGLE_DELETIONS_MAX
from restate_node.protocol.partition.invocations import lifecycle
from restate_node.protocol.partition.rows.transaction import Transaction
from restate_node.types import wal
from restate_node.types.execution.invocations import RawInvocationId, partition_key_of_id
from restate_node.types.execution.journal import Entry, MessageType
from restate_node.types.execution.large_values import MARK, Piece, Reference
from restate_node.types.execution.progress import ProposedEntry
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.invocations import ControlAction
from restate_node.wire import journal_codec
from tests.protocol.partition import ledger as sdk
from tests.protocol.partition.ledger import Ledger, Rows

COUNT = 4 * SINGLE_DELETIONS_MAX
LARGE = Reference(MARK + bytes(12))


def clear_state(book: Ledger, invocation: RawInvocationId) -> wal.Command:
    entry = ProposedEntry(MessageType.CLEAR_ALL_STATE_COMMAND, b"")
    return wal.AttemptProgress(invocation, book.record(invocation).run, (entry,), None, None)


def purge_journal(book: Ledger, invocation: RawInvocationId) -> wal.Command:
    book.finish(invocation)
    return wal.ApplyControl(b"t", invocation, ControlAction.PURGE_JOURNAL)


def purge(book: Ledger, invocation: RawInvocationId) -> wal.Command:
    book.finish(invocation)
    return wal.ApplyControl(b"t", invocation, ControlAction.PURGE)


def steps() -> list[Entry]:
    return [
        entry
        for number in range(1, COUNT)
        for entry in (sdk.run(number), sdk.ran(number, b"x"), sdk.set_state(f"k{number}", b"x"))
    ]


@pytest.mark.parametrize("deletion", [clear_state, purge_journal, purge])
def test_a_deletion_writes_few_rows(
    deletion: Callable[[Ledger, RawInvocationId], wal.Command], monkeypatch
) -> None:
    """Goal: the same rows remain as in release 0.1.0, and large values lose their holders. How:
    apply the record twice, the second time without ranges. Another workflow is a neighbour.
    """
    book = Ledger(rows=Rows(scan_max=1024))
    invocation, other = book.call(sdk.workflow("k")), book.call(sdk.workflow("k1"))
    key = partition_key_of_id(invocation)
    book.write(key, wal.StorePiece(Piece(LARGE, 0, b"large"), wal.ValueSender(invocation, 1)))
    book.report(invocation, *steps(), sdk.set_state("z", LARGE))
    book.report(other, sdk.set_state("k1", b"x"))
    envelope = wal.Envelope(None, key, deletion(book, invocation), book.now_ms)

    def applied() -> Transaction:
        transaction = Transaction(book.rows)
        apply(book.partition, journal_codec, Lsn(len(book.log) + 1), envelope, transaction)
        return transaction

    by_range = applied()
    for module in (apply_context, lifecycle):
        monkeypatch.setattr(module, "SINGLE_DELETIONS_MAX", 10 * COUNT)
    by_row = applied()
    assert by_range.mutations() == by_row.mutations()
    assert len(by_range.changes) < 20 < COUNT < len(by_row.changes)
