"""State patches of clients wait for the key of their object, as invocations do."""

from __future__ import annotations

import pytest

from restate_node.protocol.partition.effects import PatchRejected, RunInvocation, StatePatched
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.object_state import state_version
from restate_node.protocol.partition.rows.tables import StateEntry, StateOwner
from restate_node.types import wal
from restate_node.types.execution.invocations import RawInvocationId, partition_key_of_id, raw_id
from restate_node.types.execution.journal import AwaitPoint
from restate_node.types.execution.progress import Suspended
from restate_node.types.execution.targets import Target
from restate_node.types.messages.invocations import ControlAction
from restate_node.types.partition_keys import partition_key_of_key
from tests.protocol.partition import ledger as sdk
from tests.protocol.partition.ledger import Ledger

KEY = partition_key_of_key("k")
OWNER = StateOwner(KEY, "Counter", "k")


def version(**state: bytes) -> str:
    return state_version([StateEntry(OWNER, name, value) for name, value in state.items()])


def patch(
    book: Ledger, value: bytes, expected: str | None = None, target: Target | None = None
) -> None:
    target = target or sdk.exclusive()
    command = wal.EnqueueStatePatch(target.service, target.key, {"x": value}, expected)
    book.write(partition_key_of_key(target.key), command)


def operate(book: Ledger, invocation: RawInvocationId, control: ControlAction) -> None:
    command = wal.ApplyControl(b"t", invocation, control, None, raw_id(7, 999))
    book.write(partition_key_of_id(invocation), command)


def test_patches_and_invocations_take_turns() -> None:
    """Goal: patches and invocations run in arrival order, and no patch changes the state under a
    running handler. How: run A, queue patch 1, B, patches 2 and 3; end A, then B; check each
    step."""
    book = Ledger()
    first = book.call(sdk.exclusive())
    patch(book, b"1")
    second = book.call(sdk.exclusive())
    patch(book, b"2")
    patch(book, b"3")
    book.report(first, sdk.set_state("x", b"first"))
    assert book.state("Counter", "k") == {"x": b"first"}
    assert book.of(StatePatched) == []

    book.finish(first)
    assert book.state("Counter", "k") == {"x": b"1"}
    assert book.of(RunInvocation)[-1] == RunInvocation(
        second, 1, book.record(second).target.service, book.record(second).target.handler
    )
    book.report(second, sdk.set_state("y", b"second"))
    assert book.state("Counter", "k") == {"x": b"1", "y": b"second"}

    book.finish(second)
    assert book.state("Counter", "k") == {"x": b"3"}
    assert len(book.of(StatePatched)) == 3
    patch(book, b"4")
    assert book.state("Counter", "k") == {"x": b"4"}, "the key is free again"


def test_versions_are_compared_in_turn() -> None:
    """Goal: a patch replaces the state that it names, or nothing. How: behind a handler that
    writes, one patch expects the state from before, two expect what they find, one comes too late.
    """
    book = Ledger()
    patch(book, b"0", version())
    call = book.call(sdk.exclusive())
    patch(book, b"stale", version(x=b"0"))
    patch(book, b"1", version(x=b"handler"))
    patch(book, b"2", version(x=b"1"))
    patch(book, b"late", version(x=b"1"))
    book.report(call, sdk.set_state("x", b"handler"))
    assert book.of(PatchRejected) == []
    book.finish(call)
    assert book.state("Counter", "k") == {"x": b"2"}
    assert [rejected.expected for rejected in book.of(PatchRejected)] == [
        version(x=b"0"), version(x=b"1"),
    ]  # fmt: skip


@pytest.mark.parametrize("stop", [ControlAction.PAUSE, None])
def test_patches_wait_for_invocations_that_rest(stop: ControlAction | None) -> None:
    """Goal: a paused or suspended invocation resumes with unchanged state. How: stop one, patch,
    kill it: the patch takes effect then.
    """
    book = Ledger()
    call = book.call(sdk.exclusive())
    book.report(call, sdk.set_state("x", b"known"))
    if stop is None:
        awaiting = AwaitPoint(completions=(9,))
        book.report(call, end=Suspended(awaiting))
    else:
        operate(book, call, stop)
    patch(book, b"new")
    assert book.state("Counter", "k") == {"x": b"known"}
    operate(book, call, ControlAction.KILL)
    assert book.state("Counter", "k") == {"x": b"new"}


def test_a_patch_survives_those_before_it() -> None:
    """Goal: a patch depends on no single invocation. How: kill one that waits before it, then
    cancel and purge the one that runs.
    """
    book = Ledger()
    running, waiting = book.call(sdk.exclusive()), book.call(sdk.exclusive())
    patch(book, b"1")
    operate(book, waiting, ControlAction.KILL)
    assert book.state("Counter", "k") == {}
    book.finish(running)
    operate(book, running, ControlAction.PURGE)
    assert book.state("Counter", "k") == {"x": b"1"}
    last = book.call(sdk.exclusive())
    assert book.stage(last) is Stage.INVOKED


def test_a_workflow_is_patched_at_once() -> None:
    """Goal: a run that takes months does not keep operators from repairing its state, and other
    keys are not affected. How: patch a workflow that runs, and an object beside a busy one.
    """
    book = Ledger()
    book.call(sdk.workflow())
    book.call(sdk.exclusive("busy"))
    patch(book, b"1", target=sdk.workflow())
    patch(book, b"2", target=sdk.exclusive("free"))
    assert book.state("Flow", "k") == {"x": b"1"}
    assert book.state("Counter", "free") == {"x": b"2"}


def test_records_of_format_1_keep_their_meaning() -> None:
    """Goal: a log that an older release wrote gives the tables that it gave there. How: the old
    command, while a handler runs.
    """
    book = Ledger()
    book.call(sdk.exclusive())
    book.write(KEY, wal.PatchState("Counter", "k", {"x": b"1"}))
    assert book.state("Counter", "k") == {"x": b"1"}


def test_many_patches_take_effect_in_one_record() -> None:
    """Goal: a long queue of patches does not hold the key. How: more than a page of them."""
    book = Ledger()
    call = book.call(sdk.exclusive())
    for number in range(200):
        patch(book, b"%d" % number)
    after = book.call(sdk.exclusive())
    book.finish(call)
    assert book.state("Counter", "k") == {"x": b"199"}
    assert book.stage(after) is Stage.INVOKED
    assert [row for row in book.rows.rows if row[:2] in (b"ib", b"sp")] == []
