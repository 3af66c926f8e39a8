"""Format 5: operations of batches, the fact of a stop, and restarts that keep open commands."""

from __future__ import annotations

import pytest

from restate_node.protocol.partition.effects import OperationApplied
from restate_node.protocol.partition.invocations.journal_prefix import preview
from restate_node.protocol.partition.invocations.termination import stop_of
from restate_node.protocol.partition.rows import tables
from restate_node.types import wal
from restate_node.types.data_format import Format
from restate_node.types.execution.invocations import (
    RawInvocationId,
    Retention,
    TerminationKind,
    partition_key_of_id,
    raw_id,
)
from restate_node.types.execution.journal import Entry, MessageType, SignalIndex
from restate_node.types.execution.progress import Completed, PinnedDeployment
from restate_node.types.ids import PartitionId
from restate_node.types.messages.invocations import ControlAction, ControlStatus, PreviewRestart
from restate_node.wire import journal_codec
from restate_node.wire.pb import service_protocol_pb2 as pb
from tests.protocol.partition import ledger as sdk
from tests.protocol.partition.ledger import DAY_MS, Ledger

CALLEE = raw_id(7, 500)
CANCELLATION = journal_codec.signal(SignalIndex(1), None)
DONE, ALREADY, ACCEPTED = ControlStatus.DONE, ControlStatus.ALREADY, ControlStatus.ACCEPTED


def ledger(written: Format = Format.FIFTH) -> Ledger:
    book = Ledger()
    book.rows.write([tables.write_format(PartitionId(0), written)])
    return book


def act(
    book: Ledger, call: RawInvocationId, control: ControlAction, batch: int, last: int = 0
) -> OperationApplied:
    new = raw_id(partition_key_of_id(call), 900 + batch)
    kind = wal.Restart if control is ControlAction.RESTART_AS_NEW else wal.ApplyControlAs
    book.write(7, wal.ApplyBatchControl(kind(b"t", call, control, "dp", new, last), batch))
    return book.of(OperationApplied)[-1]


def fail(book: Ledger, call: RawInvocationId, code: int = 500, text: str = "no") -> None:
    pinned = wal.AttemptProgress(call, book.record(call).run, pinned=PinnedDeployment("dp", 6))
    book.write(7, pinned)
    book.report(call, sdk.failure(code, text), end=Completed())


@pytest.mark.parametrize(
    ("control", "answers"),
    [
        (ControlAction.CANCEL, [ACCEPTED, DONE, ALREADY]),
        (ControlAction.KILL, [DONE, DONE, ControlStatus.NOT_RUNNING]),
        (ControlAction.PAUSE, [DONE, DONE, ALREADY]),
        (ControlAction.RESTART_AS_NEW, [DONE, DONE, ALREADY]),
    ],
)
def test_only_one_batch_counts_an_invocation(
    control: ControlAction, answers: list[ControlStatus]
) -> None:
    """Goal: true counts after a lost answer. How: the same batch twice, then another one."""
    book = ledger()
    call = book.call(sdk.service())
    if control is ControlAction.RESTART_AS_NEW:
        fail(book, call)
    results = [act(book, call, control, batch) for batch in (1, 1, 2)]
    assert [result.status for result in results] == answers
    assert len({result.new_invocation for result in results}) == 1
    assert book.kinds(call).count(MessageType.SIGNAL_NOTIFICATION) == (
        control is ControlAction.CANCEL
    )


@pytest.mark.parametrize("is_batch_first", [True, False])
def test_a_batch_and_a_caller_cancel_once(is_batch_first: bool) -> None:
    """Goal: the compensation is not interrupted, whichever comes first."""
    book = ledger()
    book.report(book.call(sdk.service()), sdk.call(sdk.service(), CALLEE, 1, 2))
    if is_batch_first:
        act(book, CALLEE, ControlAction.CANCEL, 1)
    book.write(7, wal.Notify(CALLEE, CANCELLATION))
    act(book, CALLEE, ControlAction.CANCEL, 2)
    assert book.kinds(CALLEE).count(MessageType.SIGNAL_NOTIFICATION) == 1


@pytest.mark.parametrize(
    ("written", "journal_ms"), [(Format.FIFTH, 0), (Format.FIFTH, DAY_MS), (Format.FOURTH, DAY_MS)]
)
@pytest.mark.parametrize(
    ("control", "error", "expected"),
    [
        (ControlAction.CANCEL, (409, "Error 409"), TerminationKind.CANCELLED),
        (ControlAction.CANCEL, (500, "the undo failed"), TerminationKind.CANCELLED),
        (ControlAction.KILL, None, TerminationKind.KILLED),
        (None, (409, "cancelled"), None),
        (None, (409, "killed"), None),
    ],
)
def test_a_stop_is_a_fact(
    written: Format,
    journal_ms: int,
    control: ControlAction | None,
    error: tuple[int, str] | None,
    expected: TerminationKind | None,
) -> None:
    """Goal: words do not decide. How: with and without a journal, and in an older row."""
    book = ledger(written)
    call = book.call(sdk.service(), retention=Retention(DAY_MS, journal_ms))
    if control is not None:
        book.write(7, wal.ApplyControl(b"t", call, control))
    if error is not None:
        fail(book, call, *error)
    assert stop_of(book.rows, call, book.record(call)) is expected


@pytest.mark.parametrize("ends_before", [True, False])
def test_open_commands_are_answered_after_a_restart(ends_before: bool) -> None:
    """Goal: the timer rings, and the former callee answers without being called again."""
    book = ledger()
    call = book.call(sdk.service())
    book.report(call, sdk.sleep(book.now_ms + 5, 1), sdk.call(sdk.service(), CALLEE, 2, 3))
    fail(book, call)
    if ends_before:
        book.finish(CALLEE)
    new = act(book, call, ControlAction.RESTART_AS_NEW, 1, last=3).new_invocation
    assert new is not None
    if not ends_before:
        book.finish(CALLEE)
    book.now_ms += 5
    book.fire_due()
    assert book.kinds(new)[4:] == [MessageType.CALL_COMPLETION, MessageType.SLEEP_COMPLETION]


def eager(name: str, value: bytes | None) -> Entry:
    found = {"void": pb.Void()} if value is None else {"value": pb.Value(content=value)}
    message = pb.GetEagerStateCommandMessage(key=name.encode(), **found)
    return Entry(MessageType.GET_EAGER_STATE_COMMAND, message.SerializeToString())


NAMES = Entry(
    MessageType.GET_EAGER_STATE_KEYS_COMMAND,
    pb.GetEagerStateKeysCommandMessage(value=pb.StateKeys(keys=[b"a"])).SerializeToString(),
)


@pytest.mark.parametrize(
    ("kept", "written", "expected"),
    [
        (eager("a", b"1"), "a", ControlStatus.STATE_CHANGED),
        (eager("a", b"1"), "b", DONE),
        (eager("a", b"1"), None, ControlStatus.KEY_BUSY),
        (eager("b", None), "b", ControlStatus.STATE_CHANGED),
        (sdk.get_state("a", 1), "a", ControlStatus.STATE_CHANGED),
        (sdk.get_state("a", 1), "b", DONE),
        (sdk.set_state("a", b"mine"), "a", ControlStatus.STATE_CHANGED),
        (NAMES, "a", DONE),
        (NAMES, "b", ControlStatus.STATE_CHANGED),
        (sdk.sleep(0, 1), None, DONE),
    ],
    ids=lambda value: getattr(value, "kind", value),
)
def test_old_state_is_never_written_over_newer(
    kept: Entry, written: str | None, expected: ControlStatus
) -> None:
    """Goal: a refusal, also in the preview. How: a later call writes, or still holds the key."""
    book = ledger()
    first = book.call(sdk.exclusive())
    book.report(first, sdk.set_state("a", b"1"), sdk.output(b""), end=Completed())
    call = book.call(sdk.exclusive())
    book.report(call, kept)
    fail(book, call)
    later = book.call(sdk.exclusive())
    if written is not None:
        book.report(later, sdk.set_state(written, b"2"), sdk.output(b""), end=Completed())
    foreseen = preview(book.rows, journal_codec, PreviewRestart(PartitionId(0), call, 1))
    assert (
        foreseen.status
        is act(book, call, ControlAction.RESTART_AS_NEW, 1, last=1).status
        is expected
    )
