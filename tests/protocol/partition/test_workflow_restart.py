"""A workflow continues under a new key, in another partition: journal, state, promises, links."""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import count

import pytest

from restate_node.protocol.partition.commands.calls import resolve
from restate_node.protocol.partition.effects import OperationApplied
from restate_node.protocol.partition.invocations.journal_prefix import preview
from restate_node.protocol.partition.invocations.operations import operations_of, restarted_as
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.journal_table import journal_of
from restate_node.protocol.partition.rows.promise_table import promises_of
from restate_node.protocol.partition.rows.workflow_transfer_table import CARRIED
from restate_node.types import wal
from restate_node.types.data_format import Format
from restate_node.types.execution.invocations import RawInvocationId, Success, raw_id
from restate_node.types.execution.journal import Entry, MessageType, SignalIndex
from restate_node.types.execution.journal_commands import WorkflowTarget
from restate_node.types.execution.progress import Completed, PinnedDeployment
from restate_node.types.ids import PartitionId
from restate_node.types.messages.invocations import ControlAction, ControlStatus, PreviewRestart
from restate_node.types.partition_keys import partition_key_of_key
from restate_node.types.partitions import KeyRange
from restate_node.types.producers import PartitionProducer
from restate_node.wire import journal_codec
from tests.protocol.partition import ledger as sdk
from tests.protocol.partition.ledger import Ledger

OLD, NEW = (resolve(WorkflowTarget("Flow", key)) for key in ("k", "new"))
REQUEST = raw_id(1, 1)


def ledger_of(key: str, written: Format = Format.FOURTH) -> Ledger:
    book = Ledger(KeyRange(partition_key_of_key(key), partition_key_of_key(key)))
    book.rows.write([tables.write_format(PartitionId(0), written)])
    return book


@dataclass
class Two:
    """The partitions of both keys, and a workflow that has failed with this journal:

    0 Input  1 Set a  2 Run  3 →Run  4 Set a  5 Set b  6 Complete own  7 →own  8 Get late  9 →late
    10 Run  11 →Run  12 Output

    Shared handlers have completed `early` after entry 1, `unread` after 7, and `late` after 8.
    """

    old: Ledger = field(default_factory=lambda: ledger_of("k"))
    new: Ledger = field(default_factory=lambda: ledger_of("new"))

    def __post_init__(self) -> None:
        book = self.old
        book.call(sdk.workflow(), invocation=OLD)
        pinned = wal.AttemptProgress(OLD, 1, pinned=PinnedDeployment("dp_1old", 6))
        book.write(partition_key_of_key("k"), pinned)
        book.report(OLD, sdk.set_state("a", b"1"))
        self._complete("early")
        book.report(OLD, sdk.run(1), sdk.ran(1, b"paid"))
        book.report(OLD, sdk.set_state("a", b"2"), sdk.set_state("b", b"3"))
        book.report(OLD, sdk.complete_promise("own", b"own", 2))
        self._complete("unread")
        book.report(OLD, sdk.get_promise("late", 3))
        self._complete("late")
        book.report(OLD, sdk.run(4), sdk.ran(4, b""), sdk.failure(500, "no"), end=Completed())

    def _complete(self, name: str) -> None:
        shared = self.old.call(sdk.workflow_shared())
        self.old.report(shared, sdk.complete_promise(name, name.encode(), 1))

    def ask(self, last: int, request: RawInvocationId = REQUEST, key: str | None = "new") -> None:
        fields = b"t", OLD, ControlAction.RESTART_AS_NEW, "dp_1new", request, last, 7, "ada", key
        self.old.write(partition_key_of_key("k"), wal.Restart(*fields))

    def deliver(self) -> list[ControlStatus]:
        """Deliver all messages, also those that have arrived before. Returns all answers."""
        for number, (sender, receiver) in enumerate(((self.old, self.new), (self.new, self.old))):
            for sequence, message in sender.outbox():
                producer = PartitionProducer(PartitionId(number), sequence)
                receiver.write(message.partition_key, message.command, producer)
        return [effect.status for effect in self.old.of(OperationApplied)]

    def promises(self) -> set[str]:
        owner = tables.StateOwner(partition_key_of_key("new"), "Flow", "new")
        found = dict(promises_of(self.new.rows, owner))
        assert all(one.outcome == Success(name.encode()) for name, one in found.items())
        return set(found)


def entries(book: Ledger, invocation: RawInvocationId) -> list[Entry]:
    return [row.entry for row in journal_of(book.rows, invocation)]


@pytest.mark.parametrize(
    ("last", "kept", "state", "promises"),
    [
        (0, 1, {}, ""),
        (1, 2, {"a": b"1"}, "early"),
        (2, 4, {"a": b"1"}, "early"),
        (5, 6, {"a": b"2", "b": b"3"}, "early"),
        (6, 8, {"a": b"2", "b": b"3"}, "early own"),
        (7, 8, {"a": b"2", "b": b"3"}, "early own unread"),
        (8, 10, {"a": b"2", "b": b"3"}, "early own unread late"),
    ],
)
def test_all_is_as_at_that_entry(
    last: int, kept: int, state: dict[str, bytes], promises: str
) -> None:
    """Goal: journal, state and promises of the new key. How: restart from each entry."""
    two = Two()
    two.ask(last)
    assert two.deliver() == [ControlStatus.DONE]
    assert entries(two.new, NEW) == entries(two.old, OLD)[:kept]
    assert (two.new.state("Flow", "new"), two.promises()) == (state, set(promises.split()))
    record = two.new.record(NEW)
    assert (record.stage, record.target) == (Stage.INVOKED, sdk.workflow("new"))
    assert record.pinned == PinnedDeployment("dp_1new", 6 if last else 7)
    assert not any(key.startswith(CARRIED) for key in two.new.rows.rows)
    assert two.old.state("Flow", "k") == {"a": b"2", "b": b"3"}


def test_promises_of_an_older_format_count_if_the_journal_has_them() -> None:
    """Goal: no promise of the future is kept. How: a store that dates no promise."""
    two = Two(ledger_of("k", Format.THIRD))
    two.ask(6)
    two.deliver()
    assert two.promises() == {"own"}


def test_both_show_the_link_and_the_operator() -> None:
    """Goal: each invocation names the other."""
    two = Two()
    two.ask(3)
    two.deliver()
    former, new = two.old.record(OLD), two.new.record(NEW)
    assert (restarted_as(former), new.restarted_from) == (NEW, OLD)
    assert [one.by for record in (former, new) for one in operations_of(record)] == ["ada"] * 2
    assert two.old.of(OperationApplied)[-1].new_invocation == NEW


def test_a_repeated_request_succeeds_and_another_finds_the_key_taken() -> None:
    """Goal: a lost answer is no conflict. How: the request comes before and after its answer."""
    two = Two()
    two.ask(3)
    two.ask(3)
    two.deliver()
    two.new.report(NEW, sdk.set_state("a", b"new"))
    two.ask(3)
    two.ask(5, raw_id(1, 2))
    assert two.deliver() == [ControlStatus.DONE] * 3 + [ControlStatus.KEY_TAKEN]
    assert two.new.state("Flow", "new") == {"a": b"new"}
    assert not any(key.startswith(CARRIED) for key in two.new.rows.rows)


def test_a_handler_that_waits_at_the_new_key_gets_the_kept_promise() -> None:
    """Goal: carrying a promise over completes it."""
    two = Two()
    waiting = two.new.call(sdk.workflow_shared("new"))
    two.new.report(waiting, sdk.get_promise("early", 1))
    two.ask(3)
    two.deliver()
    assert two.new.kinds(waiting)[-1] is MessageType.GET_PROMISE_COMPLETION


@pytest.mark.parametrize(
    ("last", "key", "status"),
    [
        (3, "k", ControlStatus.KEY_TAKEN),
        (3, None, ControlStatus.UNSUPPORTED),
        (13, "new", ControlStatus.PREFIX_OPEN),
    ],
)
def test_refusals_change_nothing(last: int, key: str | None, status: ControlStatus) -> None:
    """Goal: its own key, no key, and an entry that does not exist."""
    two = Two()
    before = two.old.record(OLD)
    two.ask(last, key=key)
    assert two.deliver() == [status]
    assert (two.old.record(OLD), two.new.find(NEW)) == (before, None)


def test_other_calls_take_no_key_and_get_the_link() -> None:
    """Goal: a plain restart is linked too, and its operations go on being noted."""
    book, numbers = Ledger(), count(100)
    call = book.call(sdk.service())
    book.finish(call)
    for key in ("new", None, None):
        new = raw_id(7, next(numbers))
        book.write(7, wal.Restart(b"t", call, ControlAction.RESTART_AS_NEW, None, new, key=key))
    statuses = [effect.status for effect in book.of(OperationApplied)]
    assert statuses == [ControlStatus.UNSUPPORTED, ControlStatus.DONE, ControlStatus.DONE]
    assert restarted_as(book.record(call)) == raw_id(7, 102)
    assert len(operations_of(book.record(call))) == 2


@pytest.mark.parametrize(
    ("written", "last", "status"),
    [
        (Format.FOURTEENTH, 0, ControlStatus.DONE),
        (Format.FOURTEENTH, 2, ControlStatus.KEY_TAKEN),
        (Format.THIRTEENTH, 0, ControlStatus.KEY_TAKEN),
    ],
)
def test_a_failed_run_is_replaced_once(written: Format, last: int, status: ControlStatus) -> None:
    """Goal: only from its input, and not in an old log. How: each request arrives twice."""
    two = Two(ledger_of("k", written))
    former = entries(two.old, OLD)
    for _ in range(2):
        two.ask(last, raw_id(1, 1 << 40), key="k")
    assert two.deliver() == [status, status]
    if status is ControlStatus.DONE:
        [first], record = entries(two.old, OLD), two.old.record(OLD)
        assert journal_codec.argument(first) == journal_codec.argument(former[0])
        assert journal_codec.run_tag(first) not in (b"", journal_codec.run_tag(former[0]))
        assert (record.run, len(operations_of(record)), two.old.state("Flow", "k")) == (1, 1, {})
    else:
        assert entries(two.old, OLD) == former
        assert bool(journal_codec.run_tag(former[0])) == (written is Format.FOURTEENTH)


def test_the_step_of_an_old_admin_node_is_refused() -> None:
    """Goal: it does not restart from the input instead."""
    request = PreviewRestart(PartitionId(0), OLD, step="2")
    assert preview(Two().old.rows, journal_codec, request).status is ControlStatus.NO_SUCH_STEP


@pytest.mark.parametrize(
    ("tag", "number", "arrives"),
    [(None, 17, True), (b"", 17, False), (b"another1", 17, False), (None, 1, False)],
)
def test_an_awakeable_needs_the_tag_of_its_run(tag: bytes | None, number: int, arrives) -> None:
    """Goal: and no id with a tag cancels it. How: None stands for the right tag."""
    book = ledger_of("k", Format.FOURTEENTH)
    book.call(sdk.workflow(), invocation=OLD)
    tag = journal_codec.run_tag(entries(book, OLD)[0]) if tag is None else tag
    signal = journal_codec.signal(SignalIndex(number), Success(b""))
    book.write(partition_key_of_key("k"), wal.Notify(RawInvocationId(OLD + tag), signal))
    assert entries(book, OLD)[1:] == [signal] * arrives
