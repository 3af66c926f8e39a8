"""A kill or a cancellation gives what it frees to none of the calls that it has yet to reach."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from restate_node.protocol.partition.commands.reservations import (
    PERIOD_MS,
    RELEASED_MAX,
    SINGLE_RENEWALS_MAX,
)
from restate_node.protocol.partition.invocations.open_calls import SENT_AT_ONCE_MAX
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.reservation_table import RESERVATION
from restate_node.types import wal
from restate_node.types.data_format import Format
from restate_node.types.execution.invocations import RawInvocationId, id_text, raw_id
from restate_node.types.execution.journal import CANCEL_SIGNAL, AwaitPoint, Entry, MessageType
from restate_node.types.execution.progress import Suspended
from restate_node.types.messages.invocations import ControlAction
from restate_node.wire.pb import service_protocol_pb2 as pb
from tests.protocol.partition import ledger as sdk
from tests.protocol.partition.test_batched_operations import CANCELLATION
from tests.protocol.partition.test_flow_control import KEY, Scope

KILL, CANCEL = ControlAction.KILL, ControlAction.CANCEL
Stop = Callable[[Scope, RawInvocationId], object]
STOPS: dict[str, Stop] = {
    "kill": lambda scope, call: scope.order(KILL, call),
    "cancel": lambda scope, call: scope.order(CANCEL, call),
    "batch": lambda scope, call: scope.write(
        KEY, wal.ApplyBatchControl(wal.ApplyControlAs(b"", call, CANCEL), 5)
    ),
    "killed caller": lambda scope, call: scope.write(KEY, wal.KillCall(call, 5)),
    "cancelled caller": lambda scope, call: scope.write(KEY, wal.CancelCall(call, CANCELLATION, 5)),
}


def partition(written: Format = Format.THIRTEENTH) -> Scope:
    scope = Scope()
    scope.rows.write([tables.write_format(scope.partition.id, written)])
    return scope


def line(scope: Scope, kind: str, count: int) -> list[RawInvocationId]:
    """Calls of which the first holds a key, a slot, or both."""
    if kind == "key":
        return [scope.call(sdk.exclusive()) for _ in range(count)]
    scope.rule("s", concurrency=1)
    return [scope.add(target=sdk.exclusive() if kind == "both" else None) for _ in range(count)]


def end(scope: Scope, stop: Stop, call: RawInvocationId) -> None:
    """Stop a call. A handler that gets a cancellation ends at once."""
    stop(scope, call)
    if (record := scope.find(call)) is not None and record.stage is Stage.INVOKED:
        scope.finish(call)


def cancel_command(callee: RawInvocationId) -> Entry:
    message = pb.SendSignalCommandMessage(
        target_invocation_id=id_text(callee), idx=CANCEL_SIGNAL, void=pb.Void()
    )
    return Entry(MessageType.SEND_SIGNAL_COMMAND, message.SerializeToString())


@pytest.mark.parametrize("kind", ["key", "slot", "both"])
@pytest.mark.parametrize("stop", STOPS)
def test_a_stop_starts_none_of_its_calls(stop: str, kind: str) -> None:
    """Goal: the next call of others runs after the stop. How: the oldest first, over periods."""
    scope = partition()
    *calls, other = line(scope, kind, 6)
    for call in calls:
        end(scope, STOPS[stop], call)
        scope.wait(PERIOD_MS - 1)
    assert scope.started == calls[:1]
    assert scope.why(other)
    for _ in range(2):
        scope.wait(PERIOD_MS)
    assert scope.started == [calls[0], other]
    assert not any(key.startswith(RESERVATION) for key in scope.rows.rows)


@pytest.mark.parametrize("kind", ["key", "slot"])
@pytest.mark.parametrize("stop", STOPS)
def test_older_formats_reserve_nothing(stop: str, kind: str) -> None:
    """Goal: replicas of the former release compute the same rows."""
    scope = partition(Format.TWELFTH)
    calls = line(scope, kind, 2)
    end(scope, STOPS[stop], calls[0])
    assert scope.started == calls


@pytest.mark.parametrize("kind", ["key", "slot"])
def test_nothing_is_reserved_without_waiters(kind: str) -> None:
    """Goal: a call after a lone stop begins at once."""
    scope = partition()
    scope.order(KILL, *line(scope, kind, 1))
    assert scope.stage(*line(scope, kind, 1)) is Stage.INVOKED


def test_other_stops_do_not_prolong_a_reservation() -> None:
    """Goal: steady cancellations cannot block a queue. How: a stop of its own for each call."""
    scope = partition()
    holder, following, *others = line(scope, "slot", 4)
    scope.write(KEY, wal.KillCall(holder, 1))
    for number, call in enumerate(others, 2):
        scope.wait(0)
        scope.write(KEY, wal.KillCall(call, number))
    scope.wait(PERIOD_MS)
    assert scope.stage(following) is Stage.INVOKED


def test_single_requests_reserve_for_a_limited_time() -> None:
    """Goal: requests that never pause do not block a key for ever."""
    scope = partition()
    holder, following, *others = line(scope, "key", SINGLE_RENEWALS_MAX + 3)
    for call in (holder, *others):
        scope.order(KILL, call)
        scope.wait(PERIOD_MS)
    assert scope.stage(following) is Stage.INVOKED


def test_a_kill_after_a_cancellation_reserves_one_slot() -> None:
    """Goal: only the stopped call's slot stays taken. How: the other holder ends by itself."""
    scope = partition()
    scope.rule("s", concurrency=2)
    stopped, other, following = (scope.add() for _ in range(3))
    scope.order(CANCEL, stopped)
    scope.order(KILL, stopped)
    scope.finish(other)
    assert scope.stage(following) is Stage.INVOKED


def test_compensations_do_not_wait_for_each_other() -> None:
    """Goal: a slot that a cancelled call takes later is passed on at once."""
    scope = partition()
    calls = line(scope, "slot", 3)
    for call in calls:
        scope.report(call, end=Suspended(AwaitPoint((1,))))
    for call in calls:
        scope.order(CANCEL, call)
    for call in calls:
        scope.finish(call)
    assert {scope.stage(call) for call in calls} == {Stage.COMPLETED}


def test_many_keys_are_released_in_portions() -> None:
    """Goal: no record grows with the keys of a scope, and each key is released."""
    scope, keys = partition(), [str(number) for number in range(RELEASED_MAX + 1)]
    holders, waiters = ([scope.add(target=sdk.exclusive(key)) for key in keys] for _ in range(2))
    for holder in holders:
        scope.order(KILL, holder)
    scope.wait(0)
    scope.now_ms += PERIOD_MS
    scope.fire_due()
    assert len(scope.started) == len(holders) + RELEASED_MAX
    scope.wait(0)
    assert set(scope.started) == {*holders, *waiters}


@pytest.mark.parametrize("is_cancelled", [True, False])
def test_only_a_cancelled_handler_passes_a_stop_on(is_cancelled: bool) -> None:
    """Goal: a handler that cancels a call to make room for the next one does not delay that."""
    scope = partition()
    holder, following = line(scope, "key", 2)
    caller = scope.call(sdk.service())
    if is_cancelled:
        scope.order(CANCEL, caller)
    scope.report(caller, cancel_command(holder))
    scope.finish(holder)
    assert scope.stage(following) is (Stage.INBOXED if is_cancelled else Stage.INVOKED)


@pytest.mark.parametrize("written", [Format.TWELFTH, Format.THIRTEENTH])
def test_a_killed_caller_kills_its_newest_call_first(written: Format) -> None:
    """Goal: a large fan-out is killed in many records, the calls that wait before the others."""
    scope = partition(written)
    caller, target = scope.call(sdk.service()), replace(sdk.service(), handler="piece")
    callees = [raw_id(7, 1000 + number) for number in range(SENT_AT_ONCE_MAX + 1)]
    calls = (sdk.call(target, one, 2 * at + 1, 2 * at + 2) for at, one in enumerate(callees))
    scope.report(caller, *calls)
    scope.order(KILL, caller)
    sent = [message.command for _, message in scope.outbox()]
    killed = [command.invocation for command in sent if isinstance(command, wal.KillCall)]
    assert killed == ([] if written is Format.TWELFTH else callees[::-1])
    for command in sent:
        scope.write(7, command)
    assert {scope.stage(callee) for callee in callees} == {Stage.COMPLETED}


def test_single_requests_for_running_calls_prolong_nothing() -> None:
    """Goal: a stop button leaves no slot idle for long. How: another one is killed each period."""
    scope = partition()
    scope.rule("s", concurrency=4)
    calls = [scope.add() for _ in range(8)]
    for call in calls[:3]:
        scope.order(KILL, call)
        scope.wait(PERIOD_MS - 1)
    assert calls[4] in scope.started
