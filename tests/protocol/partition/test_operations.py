"""The record of an invocation keeps who has acted on it."""

from __future__ import annotations

from restate_node.protocol.partition.invocations.operations import OPERATIONS_MAX, operations_of
from restate_node.types.execution.invocations import RawInvocationId, raw_id
from restate_node.types.messages.invocations import ControlAction
from restate_node.types.wal import ApplyControlAs
from tests.protocol.partition import ledger as sdk
from tests.protocol.partition.ledger import Ledger

NEW = raw_id(7, 999)


def act(book: Ledger, invocation: RawInvocationId, control: ControlAction, by: str) -> None:
    book.write(7, ApplyControlAs(b"t", invocation, control, new_invocation=NEW, by=by))


def noted(book: Ledger, invocation: RawInvocationId) -> list[str]:
    record = book.find(invocation)
    assert record is not None
    return [f"{one.by} {one.control.name}" for one in operations_of(record)]


def test_only_changes_are_noted() -> None:
    """Goal: each operation once, also if it is repeated, and none that was refused. How: a whole
    life, in which Eve always comes second.
    """
    book = Ledger()
    call = book.call(sdk.service())
    for control in (
        ControlAction.PAUSE,
        ControlAction.RESUME,
        ControlAction.KILL,
        ControlAction.RESTART_AS_NEW,
    ):
        act(book, call, control, "ada")
        act(book, call, control, "eve")
    act(book, call, ControlAction.PURGE_JOURNAL, "eve")
    assert noted(book, call) == ["ada PAUSE", "ada RESUME", "ada KILL", "ada RESTART_AS_NEW"]
    assert noted(book, NEW) == ["ada RESTART_AS_NEW"]
    act(book, call, ControlAction.PURGE, "ada")
    assert book.find(call) is None


def test_the_newest_stay_until_the_end() -> None:
    """Goal: the record is bounded, and later steps keep the names. How: many cancellations."""
    book = Ledger()
    call = book.call(sdk.service())
    for number in range(20):
        act(book, call, ControlAction.CANCEL, str(number))
    book.finish(call, b"x" * 10_000)
    assert noted(book, call) == [f"{number} CANCEL" for number in range(20)[-OPERATIONS_MAX:]]
