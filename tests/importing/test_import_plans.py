"""From Restate's tables to the rows of a partition: what is imported, and what is refused."""

from __future__ import annotations

import asyncio
import json
from functools import partial
from random import Random

import pytest
from msgspec.structs import replace

from restate_node.protocol.importing import splitting
from restate_node.protocol.importing.digests import Tally, digest_page
from restate_node.protocol.importing.refusals import Cause
from restate_node.protocol.importing.validation import objection
from restate_node.protocol.partition.effects import OperationApplied
from restate_node.protocol.partition.invocations.journal_prefix import preview
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.value_table import large_value_in, pieces_of
from restate_node.roles.admin.replay.replayer import Replayer
from restate_node.roles.worker.leader.journal_pages import read_part
from restate_node.roles.worker.queries.invocation_rows import _invoked_as
from restate_node.types import wal
from restate_node.types.execution.imports import ImportedEntry, ImportedStage
from restate_node.types.execution.invocations import (
    UNKNOWN_SEED,
    Failure,
    Success,
    id_text,
    partition_key_of_id,
)
from restate_node.types.execution.journal import Entry, MessageType, SignalIndex
from restate_node.types.execution.large_values import INLINE_BYTES_MAX, new_reference
from restate_node.types.execution.replays import ReplaySkipped
from restate_node.types.execution.targets import Target, TargetKind
from restate_node.types.messages.invocations import ControlAction, ControlStatus, PreviewRestart
from restate_node.types.messages.journals import ReadJournal
from restate_node.wire import journal_codec
from restate_node.wire.pb import service_protocol_pb2 as pb
from restate_node.wire.value_splitter import split_entry, with_values
from tests.importing.old_server import NOW_MS, OldServer, services
from tests.protocol.partition import ledger as sdk
from tests.protocol.partition.ledger import DAY_MS, Ledger

GREET = Target(TargetKind.SERVICE, "Greeter", "greet")
ADD = Target(TargetKind.OBJECT_EXCLUSIVE, "Counter", "add", "k")
RUN = Target(TargetKind.WORKFLOW_RUN, "Signup", "run", "ann")
STATUS = Target(TargetKind.WORKFLOW_SHARED, "Signup", "status", "ann")
REJECTION = Failure(403, "no", (("why", "stock"),))
HOLDS = (True, False, 0, 0)
LARGE = b"x" * (INLINE_BYTES_MAX + 1)


def waiting(**leaf):
    return {"suspended_waiting_future_json": json.dumps({"Single": leaf})}


def calling(callee, *, waits=True):
    names = {
        "service_name": "Greeter",
        "handler_name": "greet",
        "invocation_id_notification_idx": 1,
    }
    entry = Entry(
        MessageType.ONE_WAY_CALL_COMMAND, pb.OneWayCallCommandMessage(**names).SerializeToString()
    )
    if waits:
        message = pb.CallCommandMessage(**names, result_completion_id=2)
        entry = Entry(MessageType.CALL_COMMAND, message.SerializeToString())
    return entry, journal_codec.id_completion(1, callee)


def signalling(receiver):
    message = pb.SendSignalCommandMessage(target_invocation_id=id_text(receiver), idx=17)
    message.value.content = b"yes"
    return Entry(MessageType.SEND_SIGNAL_COMMAND, message.SerializeToString())


def imported(old: OldServer) -> Ledger:
    """Apply the plan twice. Each time, the rows must have its digests."""
    (planner, commands), ledger = old.plan(), Ledger()
    assert not planner.refusals.names
    splitter = splitting.Splitter(partial(new_reference, Random(1), 0), split_entry)

    def whole(payload):
        parts = with_values(payload, partial(large_value_in, ledger.rows))
        return b"".join(
            p if type(p) is bytes else b"".join(pieces_of(ledger.rows, p)) for p in parts
        )

    for _ in range(2):
        for key, command in commands:
            for part in splitter.split(command):
                assert objection(journal_codec, key, part) is None
                ledger.write(key, part)
        tally, start = Tally(), b""
        while start is not None:
            page = digest_page(ledger.rows, start, whole)
            tally.merge(page.digests)
            start = page.next
        assert tally.digests == planner.tally.digests
    return ledger


def test_a_queue_keeps_its_order():
    """Goal: the holder first, and a due delayed call in its place. How: rows in another order."""
    old = OldServer()
    last = old.add(ADD, "inboxed", place=(False, False, 30, 4))
    later = old.add(ADD, "scheduled", place=(False, True, 99, 1), scheduled_start_at=NOW_MS + 1)
    due = old.add(ADD, "scheduled", place=(False, True, 20, 9), scheduled_start_at=20)
    first = old.add(ADD, "inboxed", place=(False, False, 10, 3))
    holder = old.add(ADD, "invoked", sdk.run(1), place=HOLDS)
    ledger = imported(old)
    for invocation in holder, first, due, last:
        assert ledger.stage(invocation) is Stage.INVOKED
        ledger.finish(invocation)
    assert ledger.stage(later) is Stage.SCHEDULED


def test_a_scope_keeps_its_order_after_failed_attempts():
    """Goal: the cut-off, in which each waiting call fails, changes no order. How: other rows."""
    old, greet = OldServer(), replace(GREET, scope="acme")
    due = old.add(greet, "invoked", place=(False, False, 10, 1), scheduled_start_at=NOW_MS + 1)
    second = old.add(greet, "invoked", place=(False, False, 20, 3))
    first = old.add(greet, "invoked", place=(False, False, 30, 2))
    assert [command.invocation.id for _, command in old.plan()[1]] == [first, second, due]


@pytest.mark.parametrize("scope", [None, "acme"])
def test_each_wait_ends_here(scope):
    """Goal: a suspended handler wakes by its cause, and no sooner. How: one of each kind."""
    old, greet, run = OldServer(), replace(GREET, scope=scope), replace(RUN, scope=scope)
    on_2 = waiting(CompletionId=2)
    callee = old.add(GREET, "invoked", invoked_by_id=id_text(old.id_of(greet, 2)))
    caller = old.add(greet, "suspended", *calling(callee), **on_2)
    joiner = old.add(greet, "suspended", *calling(callee), **on_2)
    sleeper = old.add(greet, "suspended", sdk.sleep(NOW_MS + 5, 2), **on_2)
    promised = old.add(run, "suspended", sdk.get_promise("p", 2), **on_2)
    signalled = old.add(greet, "suspended", **waiting(SignalIndex=17))
    shared = old.add(replace(STATUS, scope=scope), "invoked")
    ledger = imported(old)
    signal = wal.Notify(signalled, journal_codec.signal(SignalIndex(17), Success(b"")))
    ledger.now_ms += 5
    for woken, cause in (
        ((caller, joiner), lambda: ledger.finish(callee)),
        ((sleeper,), ledger.fire_due),
        ((promised,), lambda: ledger.report(shared, sdk.complete_promise("p", b"", 1))),
        ((signalled,), lambda: ledger.write(partition_key_of_id(signalled), signal)),
    ):
        assert {ledger.stage(one) for one in woken} == {Stage.SUSPENDED}
        cause()
        assert {ledger.stage(one) for one in woken} == {Stage.INVOKED}


@pytest.mark.parametrize(
    ("status", "of_caller", "of_callee", "wanted"),
    [
        ("invoked", {"waits": True}, {}, "call"),
        ("invoked", {"waits": False}, {}, "send"),
        ("invoked", None, {}, "send"),
        ("completed", {"waits": True}, {}, "call"),
        ("completed", {"waits": False}, {}, "send"),
        ("completed", None, {"scheduled_start_at": 5}, "send"),
        ("completed", None, {}, "call"),
    ],
)
def test_a_callee_keeps_how_it_was_invoked(status, of_caller, of_callee, wanted):
    """Goal: no bulk restart takes a callee beside its caller. How: callers that have failed."""
    old, failed = OldServer(), {"completion_failure": "[500] no"}
    creator = {"invoked_by_id": id_text(old.id_of(GREET, 2)), "invoked_by_target": "Greeter/greet"}
    columns = creator | of_callee | (failed if status == "completed" else {})
    callee = old.add(GREET, status, invoked_by="service", **columns)
    if of_caller is not None:
        old.add(GREET, "completed", *calling(callee, **of_caller), **failed)
    assert _invoked_as(imported(old).find(callee).caller) == wanted


def test_a_result_expires_when_it_would_have():
    """Goal: retentions count from the former end. How: fire the timers at those times."""
    old = OldServer()
    old.delivered_until_ms = NOW_MS
    kept = old.add(GREET, "completed", sdk.output(b"out"), journal_retention=10)
    bare = old.add(RUN, "completed", journal_size=0)
    old.results[id_text(bare)] = Failure(422, "no", (("why", "stock"),))
    ledger = imported(old)
    assert (ledger.outcome(kept), ledger.outcome(bare)) == (Success(b"out"), *old.results.values())
    ledger.now_ms = NOW_MS + 10
    ledger.fire_due()
    assert ledger.kinds(kept) == []
    ledger.now_ms = NOW_MS + DAY_MS
    ledger.fire_due()
    assert ledger.find(kept) is ledger.find(bare) is None


def test_large_values_and_long_journals_take_small_records():
    """Goal: no record grows with the data. How: values in pieces, and 600 entries."""
    old, steps = OldServer(), [sdk.set_state("n", b"")] * 600
    old.add(GREET, "completed", sdk.run(1), sdk.ran(1, LARGE), *steps, sdk.output(LARGE))
    old.tables["state"] += [
        ("Counter", "k", None, f"n{n}", b"1" if n else LARGE) for n in range(600)
    ]
    old.tables["sys_promise"].append(("Signup", "ann", None, "p", LARGE, None))
    ledger = imported(old)
    assert max(len(repr(one.command)) for one in ledger.log) < INLINE_BYTES_MAX // 2


def test_a_paused_queue_starts_nothing():
    """Goal: a pause survives the import. How: one call in a paused queue."""
    old = OldServer()
    queued = old.add(
        replace(GREET, scope="a"), "inboxed", place=(False, False, 0, 1), vqueue_id="q"
    )
    old.tables["sys_vqueue_meta"].append(("q",))
    assert imported(old).stage(queued) is Stage.INBOXED


def test_a_repeated_record_undoes_no_write():
    """Goal: records are safe to repeat. How: apply them again after a handler has written."""
    old = OldServer()
    holder = old.add(ADD, "invoked", place=HOLDS)
    old.tables["state"].append(("Counter", "k", None, "n", b"10"))
    ledger = imported(old)
    records = list(ledger.log)
    ledger.report(holder, sdk.set_state("n", b"100"))
    ledger.finish(holder)
    for record in records:
        ledger.write(record.partition_key, record.command)
    assert (ledger.state("Counter", "k"), ledger.stage(holder)) == ({"n": b"100"}, Stage.COMPLETED)


@pytest.mark.parametrize(
    "columns", [{"created_using_restate_version": "1.7.12"}, {"restarted_from": id_text(bytes(24))}]
)
def test_no_handler_gets_a_guessed_seed(columns):
    """Goal: only what needs an unknown seed is refused. How: a succeeded call, used again."""
    old = OldServer()
    ended = old.add(GREET, "completed", sdk.run(1), sdk.ran(1, b""), sdk.output(b"out"), **columns)
    ledger, new = imported(old), old.id_of(GREET, 99)
    assert ledger.outcome(ended) == Success(b"out")

    def restart(entries):
        action = ControlAction.RESTART_AS_NEW
        command = wal.ApplyControl(b"t", ended, action, "dp_old", new, entries, 7)
        ledger.write(partition_key_of_id(ended), command)
        return ledger.of(OperationApplied)[-1].status

    refused = preview(ledger.rows, journal_codec, PreviewRestart(0, ended, 2)).status
    assert refused is restart(2) is ControlStatus.SEED_UNKNOWN
    assert restart(0) is ControlStatus.DONE
    assert ledger.find(new).random_seed != UNKNOWN_SEED
    journal = read_part(ledger.rows, ReadJournal(0, ended), None, runs_step=False).journal
    verdict = asyncio.run(Replayer(None, None).proof(journal, None, None))
    assert verdict == ReplaySkipped("it was imported without its random seed")


def _rejected(old):
    old.tables["sys_promise"].append(("Signup", "ann", None, "p", None, "[403] no"))


def _rejecting():
    failure = pb.Failure(code=403, message="no", metadata=[{"key": "why", "value": "stock"}])
    message = pb.CompletePromiseCommandMessage(
        key="p", completion_failure=failure, result_completion_id=1
    )
    answer = journal_codec.completion(MessageType.COMPLETE_PROMISE_COMPLETION, 1, None)
    return Entry(MessageType.COMPLETE_PROMISE_COMMAND, message.SerializeToString()), answer


def _reading(name):
    answer = journal_codec.completion(MessageType[f"{name}_PROMISE_COMPLETION"], 1, REJECTION)
    return Entry(MessageType[f"{name}_PROMISE_COMMAND"], sdk.get_promise("p", 1).payload), answer


def promises(old):
    planner, commands = old.plan()
    assert not planner.refusals.names
    return [one.promises for _, one in commands if isinstance(one, wal.ImportState)]


@pytest.mark.parametrize("entries", [_rejecting(), _reading("GET"), _reading("PEEK")])
def test_a_rejection_keeps_its_metadata(entries, tmp_path):
    """Goal: any journal gives it, even if it expires after the dry run. How: each command."""
    old = OldServer()
    old.dry_run_file = tmp_path / "saved"
    old.dry_run_file.touch()
    _rejected(old)
    old.add(STATUS, "completed", *entries, sdk.output(b""))
    assert promises(old) == [{"p": REJECTION}]
    assert not old.plan(is_stopped=False)[0].refusals.names
    del old.tables["invocations"], old.tables["sys_journal"]
    assert promises(old) == [{"p": REJECTION}]


@pytest.mark.parametrize(
    ("sdk_version", "is_moved"),
    [
        ("restate-sdk-python/1.5.5", True),
        ("restate-sdk-typescript/1.9.0", True),
        ("restate-sdk-java/2.12.0_abcdef", True),
        ("restate-sdk-rust/0.14.0", True),
        ("restate-sdk-typescript/1.20.0", False),
        ("restate-sdk-python/unknown", False),
        ("restate-sdk-go/v1.2.1", False),
        (None, False),
    ],
)
def test_a_rejection_without_a_journal(sdk_version, is_moved):
    """Goal: it moves only if it cannot have metadata. How: the SDK of its deployment."""
    old = OldServer()
    old.sdk_version = sdk_version
    _rejected(old)
    if is_moved:
        assert promises(old) == [{"p": Failure(403, "no")}]
    else:
        assert list(old.plan()[0].refusals.names) == [Cause.UNKNOWN_METADATA]


@pytest.mark.parametrize("missing", ["SELECT id, modified_at", "completion_failure IS NOT NULL"])
def test_a_dry_run_accepts_a_rejection_during_its_reading(missing):
    """Goal: a busy server gets no false refusal. How: a journal changes, or the promise is new."""
    old = OldServer()
    _rejected(old)
    old.add(RUN, "invoked")
    query = old.query
    old.query = lambda text, columns=(): iter([[]]) if missing in text else query(text, columns)
    assert not old.plan(is_stopped=False)[0].refusals.names


def _call_without_callee(old):
    old.add(GREET, "invoked", *calling(old.id_of(GREET, 99)))


def _send_without_callee(old):
    old.add(GREET, "completed", *calling(old.id_of(GREET, 99), waits=False), sdk.output(b""))


def _kill_on_its_way(old):
    old.add(
        GREET, "completed", *calling(old.add(GREET, "invoked")), completion_failure="[409] killed"
    )


def _signal_on_its_way(old):
    old.add(GREET, "invoked", signalling(old.add(GREET, "invoked")))


def _answer_on_its_way(old):
    old.add(GREET, "invoked", *calling(old.add(GREET, "completed", sdk.output(b""))))


def _promise_on_its_way(old):
    old.add(RUN, "invoked", sdk.get_promise("p", 1))
    old.tables["sys_promise"].append(("Signup", "ann", None, "p", b"", None))


def _without_journals(old):
    old.services = services(journal_retention=None)


def _running(target=GREET, **columns):
    return lambda old: old.add(target, "invoked", sdk.run(1), **columns)


def _failed_under_1_7(old):
    columns = {"created_using_restate_version": "1.7.12"}
    old.add(GREET, "completed", sdk.output(b""), **columns)
    old.add(GREET, "completed", sdk.run(1), completion_failure="[500] no", **columns)


def _row(table, *values):
    return lambda old: old.tables[table].append(values)


KNOWN_EARLY = [
    (_running(created_using_restate_version="1.7.12"), Cause.UNKNOWN_SEED),
    (_running(restarted_from=id_text(bytes(24))), Cause.UNKNOWN_SEED),
    (_failed_under_1_7, Cause.UNKNOWN_SEED_OF_FAILED),
    (_rejected, Cause.UNKNOWN_METADATA),
    (_running(pinned_service_protocol_version=4), Cause.OLD_PROTOCOL),
    (_running(pinned_deployment_id="dp_removed"), Cause.NO_DEPLOYMENT),
    (_running(idempotency_key="another"), Cause.FOREIGN_ID),
    (_running(ADD), Cause.CHANGED_KIND),
    (_running(journal_size=3), Cause.OLD_JOURNAL),
    (lambda old: old.add(GREET, "suspended", **waiting(Other=1)), Cause.UNREADABLE),
    (lambda old: old.add(GREET, "completed", journal_size=0), Cause.RESULT_NOT_SAVED),
    (_row("state", "Counter", "k", "no scope!", "n", b""), Cause.UNREADABLE),
    (_row("patches", "mut_1"), Cause.STATE_PATCH),
    (_row("sys_vqueue_meta", "vq_1"), Cause.PAUSED_QUEUE),
]


def causes(build, delivered_until_ms=0, **how):
    old = OldServer()
    old.delivered_until_ms = delivered_until_ms
    build(old)
    return list(old.plan(**how)[0].refusals.names)


@pytest.mark.parametrize(("build", "cause"), KNOWN_EARLY)
def test_a_dry_run_refuses_what_the_import_would(build, cause):
    """Goal: no refusal waits for the downtime. How: each cause, at work and stopped."""
    assert causes(build) == causes(build, is_stopped=False) == [cause]


@pytest.mark.parametrize(
    ("build", "at_work", "stopped", "after_dry_run"),
    [
        (_call_without_callee, [Cause.LOST_CALLEE], Cause.IN_OUTBOX, [Cause.IN_OUTBOX]),
        (_answer_on_its_way, [], Cause.IN_OUTBOX, [Cause.IN_OUTBOX]),
        (_promise_on_its_way, [], Cause.IN_OUTBOX, [Cause.IN_OUTBOX]),
        (_send_without_callee, [], Cause.IN_OUTBOX, []),
        (_kill_on_its_way, [], Cause.IN_OUTBOX, []),
        (_signal_on_its_way, [], Cause.IN_OUTBOX, []),
        (_without_journals, [], Cause.NO_JOURNALS, []),
    ],
)
def test_messages_in_outboxes(build, at_work, stopped, after_dry_run):
    """Goal: no message is lost unseen. How: each kind, with and without a dry run."""
    assert causes(build, is_stopped=False) == at_work
    assert causes(build) == [stopped]
    assert causes(build, NOW_MS + 1) == after_dry_run


@pytest.mark.parametrize(
    ("part", "change"),
    [
        ("invocation", {"id": b"short"}),
        ("invocation", {"target": ADD}),
        ("invocation", {"limit_key": "without-scope"}),
        ("invocation", {"random_seed": 1 << 64}),
        ("invocation", {"created_at_ms": -1}),
        ("invocation", {"argument": b"beside the journal"}),
        ("status", {"stage": ImportedStage.SCHEDULED}),
        ("status", {"stage": ImportedStage.SUSPENDED}),
        ("status", {"stage": ImportedStage.COMPLETED, "completed_at_ms": 1}),
        ("status", {"commands": 2}),
        ("status", {"promises": ((1, "p"),)}),
        (None, {"entries": ()}),
        (None, {"first_entry": 1}),
        (
            None,
            {"first_entry": 1, "entries": (ImportedEntry(MessageType.CALL_COMMAND, b"\xff", 0),)},
        ),
        (None, {"first_entry": 1, "entries": (ImportedEntry(MessageType.START, b"", 0),)}),
    ],
)
def test_a_malformed_record_does_not_reach_the_log(part, change):
    """Goal: each replica can apply each record. How: break one field of a valid one."""
    old = OldServer()
    old.add(GREET, "invoked")
    [(key, command)] = old.plan()[1]
    change = {part: replace(getattr(command, part), **change)} if part else change
    assert objection(journal_codec, key, replace(command, **change))
