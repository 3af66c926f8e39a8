"""The await point of a large fan-out is stored beside the invocation's record."""

from __future__ import annotations

import pytest

from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import INVOCATION
from restate_node.protocol.partition.rows.wait_table import INLINE_BYTES_MAX, WAIT, read_wait
from restate_node.types import wal
from restate_node.types.data_format import Format
from restate_node.types.execution.invocations import Success
from restate_node.types.execution.journal import AwaitPoint, Combinator, MessageType
from restate_node.types.execution.progress import Suspended
from restate_node.types.messages.invocations import ControlAction
from tests.protocol.partition import ledger as sdk
from tests.protocol.partition.test_batched_operations import ledger

CALLS = AwaitPoint(tuple(range(1000, 1400)), combinator=Combinator.ALL_COMPLETED)


@pytest.mark.parametrize("written", [Format.TWELFTH, Format.THIRTEENTH])
def test_the_last_answer_wakes(written: Format) -> None:
    """Goal: both formats decide alike, and only the new one has a short record."""
    book = ledger(written)
    call = book.call(sdk.service())
    book.report(call, end=Suspended(CALLS))
    is_short = len(book.rows.rows[INVOCATION + call]) < INLINE_BYTES_MAX
    assert is_short is (written is Format.THIRTEENTH)
    for number in CALLS.completions:
        assert book.stage(call) is Stage.SUSPENDED
        book.write(7, wal.Respond(call, number, MessageType.CALL_COMPLETION, Success(b"")))
    assert book.stage(call) is Stage.INVOKED
    assert read_wait(book.rows, call, book.record(call)) == CALLS


@pytest.mark.parametrize("then", ["entry", "small wait", "kill"])
def test_the_row_ends_with_the_wait(then: str) -> None:
    """Goal: no row is left behind. How: each way in which a record loses its await point."""
    book = ledger(Format.THIRTEENTH)
    call = book.call(sdk.service())
    book.report(call, end=Suspended(CALLS))
    control = ControlAction.KILL if then == "kill" else ControlAction.RESUME
    book.write(7, wal.ApplyControl(b"", call, control))
    if then == "entry":
        book.report(call, sdk.run(1))
    elif then == "small wait":
        book.report(call, end=Suspended(AwaitPoint((1,))))
    assert WAIT + call not in book.rows.rows
