"""Records of a defective SDK, as leaders up to 0.9.0 let them into the log, stop no replica."""

from __future__ import annotations

import pytest

from restate_node.protocol.invocation.preload import PreloadMode, preload_for
from restate_node.protocol.invocation.run_steps import open_steps
from restate_node.protocol.partition.effects import OperationApplied
from restate_node.protocol.partition.invocations.journal_prefix import preview
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.journal_table import journal_of
from restate_node.types import wal
from restate_node.types.data_format import Format
from restate_node.types.execution.attempts import PROTOCOL_VIOLATION, MalformedMessage
from restate_node.types.execution.incidents import Incident
from restate_node.types.execution.invocations import Failure, partition_key_of_id, raw_id
from restate_node.types.execution.journal import Entry, MessageType, Step
from restate_node.types.execution.progress import Completed, PinnedDeployment
from restate_node.types.execution.stream_rows import StreamWrite
from restate_node.types.ids import PartitionId
from restate_node.types.messages.invocations import ControlAction, ControlStatus, PreviewRestart
from restate_node.wire import journal_codec, service_control
from tests.protocol.partition import ledger as sdk
from tests.protocol.partition.ledger import Ledger
from tests.protocol.partition.test_workflow_restart import NEW, OLD, REQUEST, ledger_of

BAD_STEP = Entry(MessageType.RUN_COMMAND, b"\x58\x01\x62\x01\xc3")
MALFORMED = {
    "a step whose name is not UTF-8": BAD_STEP,
    "a cut step": Entry(MessageType.RUN_COMMAND, b"\x58"),
    "a cut read": Entry(MessageType.GET_EAGER_STATE_COMMAND, b"\x0a\x05a"),
    "a read whose name is not UTF-8": Entry(MessageType.GET_EAGER_STATE_COMMAND, b"\x0a\x01\xff"),
    "names that are not UTF-8": Entry(
        MessageType.GET_EAGER_STATE_KEYS_COMMAND, b"\x72\x03\x0a\x01\xff"
    ),
}
DECLINED = journal_codec.completion(MessageType.RUN_COMPLETION, 1, Failure(500, "declined"))
each_malformed = pytest.mark.parametrize("entry", MALFORMED.values(), ids=MALFORMED)


def started(book: Ledger, target, invocation=None):
    book.rows.write([tables.write_format(PartitionId(0), Format.NINTH)])
    call = book.call(target, invocation=invocation)
    pinned = wal.AttemptProgress(call, 1, pinned=PinnedDeployment("dp_1old", 7))
    book.write(partition_key_of_id(call), pinned)
    return call


def restart(book: Ledger, call, last_entry: int):
    key = partition_key_of_id(call)
    new, action = raw_id(key, 900 + last_entry), ControlAction.RESTART_AS_NEW
    book.write(key, wal.ApplyControl(b"t", call, action, "dp_1new", new, last_entry, 7))
    return book.of(OperationApplied)[-1].status, new


def last_outcome(book: Ledger, invocation):
    return journal_codec.outcome([row.entry for row in journal_of(book.rows, invocation)][-1])


@each_malformed
def test_a_leader_refuses_it(entry: Entry) -> None:
    """Goal: no such entry reaches the log any more."""
    with pytest.raises(MalformedMessage):
        service_control.check_command(entry)


def test_a_failed_step_without_a_readable_name_fails_only_its_invocation() -> None:
    """Goal: the record applies. How: the step fails, and so does the handler."""
    book = Ledger()
    call = started(book, sdk.service())
    book.report(call, BAD_STEP, DECLINED, sdk.failure(500, "declined"), end=Completed())
    assert book.outcome(call) == Failure(500, "declined")
    assert [incident.step for incident in book.of(Incident)] == [None]


def test_the_result_of_such_a_step_is_stored_beside_a_stream() -> None:
    """Goal: the search for the step's number passes it. How: the stream has a draft."""
    book = Ledger()
    call = started(book, sdk.service())
    book.report(call, BAD_STEP)
    draft = StreamWrite("answer", "w", 0, (b'"a"',), is_last=True, step="s", step_number=0)
    book.write(7, wal.WriteStream(call, 1, draft, False))
    book.report(call, sdk.ran(1, b"one"))
    assert book.kinds(call)[-1] is MessageType.RUN_COMPLETION


def test_the_invoker_reads_such_a_journal() -> None:
    """Goal: an attempt runs, with the object's state and with the other open steps."""
    reads = [MALFORMED["a cut read"], sdk.get_state("a", 1)]
    assert preload_for(reads, journal_codec.state_name) is PreloadMode.ALL
    assert open_steps([BAD_STEP, sdk.run(2)], (), service_control) == [Step(2, "step")]


@each_malformed
def test_a_restart_cannot_keep_it(entry: Entry) -> None:
    """Goal: the restart and its preview are refused, and a restart before the entry works."""
    book = Ledger()
    call = started(book, sdk.exclusive())
    book.report(call, sdk.run(7), sdk.ran(7, b""), entry)
    book.finish(call)
    for last_entry, status in ((3, ControlStatus.UNSUPPORTED), (1, ControlStatus.DONE)):
        request = PreviewRestart(PartitionId(0), call, last_entry)
        assert preview(book.rows, journal_codec, request).status is status
        assert restart(book, call, last_entry)[0] is status


def reuse_an_id(book: Ledger, call) -> None:
    """0 Input  1 Run 1  2 →Run 1  3 Call, whose callee is to be named under 1  4 Output."""
    callee = raw_id(partition_key_of_id(call), 500)
    book.report(call, sdk.run(1), sdk.ran(1, b""), sdk.call(sdk.service(), callee, 1, 2))
    book.finish(call)


def test_a_call_with_a_reused_id_fails_in_the_restarted_invocation() -> None:
    """Goal: the restart applies, although the journal does not name the callee."""
    book = Ledger()
    call = started(book, sdk.service())
    reuse_an_id(book, call)
    status, new = restart(book, call, 3)
    assert (status, book.stage(new)) == (ControlStatus.DONE, Stage.INVOKED)
    assert last_outcome(book, new).code == PROTOCOL_VIOLATION


def test_the_former_partition_of_such_a_workflow_decides_as_before() -> None:
    """Goal: replicas of two releases do not differ silently. Those of 0.9.0 accept the restart at
    the former key, and stop only at the new one.
    """
    old, new = ledger_of("k"), ledger_of("new", Format.NINTH)
    reuse_an_id(old, started(old, sdk.workflow(), OLD))
    fields = b"t", OLD, ControlAction.RESTART_AS_NEW, "dp_1new", REQUEST, 3, 7, "ada", "new"
    old.write(partition_key_of_id(OLD), wal.Restart(*fields))
    for _, message in old.outbox():
        new.write(message.partition_key, message.command)
    assert last_outcome(new, NEW).code == PROTOCOL_VIOLATION
