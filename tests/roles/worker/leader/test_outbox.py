"""A leader delivers each message to the log of another partition, whatever that log does."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from restate_node.bifrost.errors import AppendFailed
from restate_node.protocol.partition import apply
from restate_node.protocol.partition.apply_context import ApplyContext
from restate_node.roles.worker.leader import outbox
from restate_node.roles.worker.loop_budget import PARTITIONS_TURN_S_MAX
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.types.execution.invocations import Caller, Invocation, raw_id
from restate_node.types.execution.journal import Entry, MessageType
from restate_node.types.execution.targets import Target, TargetKind
from restate_node.types.ids import LogId, PartitionId
from restate_node.types.partition_keys import partition_key_of_key
from restate_node.types.partitions import PartitionTable
from restate_node.types.wal import (
    NOTHING,
    CancelCall,
    Command,
    FireTimer,
    Invoke,
    RepeatCall,
    RetryCall,
    TruncateOutbox,
)
from restate_node.wire import value_splitter
from restate_node.wire.wal import decode_record
from tests.roles.worker.invocation_playground import Playground, now_ms, submit
from tests.roles.worker.worker_world import P0, MemoryAppender, MemoryLogs, Worker, World, run
from tests.waiting import until

OTHER, OTHER_LOG = PartitionId(1), LogId(1)
KEY = next(key for key in map(str, range(99)) if partition_key_of_key(key) >= 1 << 63)


async def send(world: World, arguments: list[bytes]) -> tuple[Worker, list[bytes]]:
    """Send to a partition that has no leader and no log yet. The list gets what arrives there."""
    arrived: list[bytes] = []

    async def spread(ctx: SdkContext) -> bytes:
        for argument in arguments:
            ctx.send("Counter", "add", KEY, argument)
        return b""

    async def add(ctx: SdkContext) -> bytes:
        arrived.append(ctx.argument)
        return b""

    play = Playground(world, {"Greeter/spread": spread, "Counter/add": add})
    # A retained call would hide a duplicate of its message.
    world.defaults = replace(world.defaults, idempotency_retention_ms=0)
    world.table.set(PartitionTable.equal_ranges(2))
    (worker,) = await world.add_workers(1)
    world.place(1, partition=OTHER)
    await world.elect(worker)
    await submit(worker, play.call("Greeter", "spread"), wait=False)
    return worker, arrived


def test_a_message_whose_append_has_failed_is_sent_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: it stays in the outbox for the next term, which also creates the other log if need be.
    How: the other log refuses appends at first.
    """
    accept = MemoryAppender.submit

    def refuse(appender: MemoryAppender, batch, on_committed) -> None:
        if appender._log != OTHER_LOG:
            accept(appender, batch, on_committed)
            return
        failure = AppendFailed("refused", maybe_written=False)
        asyncio.get_running_loop().call_soon(on_committed, failure)

    async def main(world: World) -> None:
        monkeypatch.setattr(MemoryAppender, "submit", refuse)
        worker, _ = await send(world, [b"1"])
        await asyncio.sleep(1)
        monkeypatch.undo()
        await world.elect(worker)
        await until(lambda: OTHER_LOG in world.logs.logs and world.logs.logs[OTHER_LOG].records)

    run(main)


def test_the_next_term_completes_a_delivery(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: a message in flight stays in the outbox, and arrives. How: the other log commits only
    the first of two, and the leader crashes after it has truncated its outbox.
    """
    accept = MemoryAppender.submit

    def only_the_first(appender: MemoryAppender, batch, on_committed) -> None:
        if appender._log != OTHER_LOG or not appender._pending:
            accept(appender, batch, on_committed)

    async def main(world: World) -> None:
        def has_truncated() -> bool:
            commands = (decode_record(record).command for record in world.log.records)
            return any(isinstance(one, TruncateOutbox) and one != NOTHING for one in commands)

        monkeypatch.setattr(MemoryAppender, "submit", only_the_first)
        worker, arrived = await send(world, [b"1", b"2"])
        await until(has_truncated)
        assert len(world.logs.logs[OTHER_LOG].records) == 1
        monkeypatch.undo()
        worker.kill()
        await worker.boot()
        await world.elect(worker)
        await world.elect(worker, OTHER)
        await until(lambda: arrived == [b"1", b"2"])

    run(main)


def test_a_message_that_two_terms_send_runs_once() -> None:
    """Goal: the other partition drops the duplicate, also if it has forgotten the call. How: the
    leader crashes before it truncates its outbox, and returns after the call has ended.
    """

    async def main(world: World) -> None:
        worker, arrived = await send(world, [b"1"])
        other = world.logs.create(OTHER_LOG)
        await until(lambda: other.records)
        worker.kill()
        await worker.boot()
        await world.elect(worker, OTHER)
        await until(lambda: arrived)
        await asyncio.sleep(5)
        await world.elect(worker)
        await asyncio.sleep(5)
        assert sum(isinstance(decode_record(one).command, Invoke) for one in other.records) == 2
        assert arrived == [b"1"]

    run(main)


def test_few_messages_are_in_flight_to_a_log_that_stalls(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: the others wait without spinning, and follow later. How: the log is not created."""
    monkeypatch.setattr(outbox, "MESSAGES_MAX", 2)
    arguments = [b"%d" % number for number in range(5)]

    async def only_the_first(logs: MemoryLogs, _: LogId) -> None:
        logs.create(LogId(0))

    async def main(world: World) -> None:
        monkeypatch.setattr(MemoryLogs, "ensure_log", only_the_first)
        worker, arrived = await send(world, arguments)
        await asyncio.sleep(1)
        assert len(world.logs.appenders[-1]._pending) == 2
        world.logs.create(OTHER_LOG)
        await world.elect(worker, OTHER)
        await until(lambda: arrived == arguments)

    run(main)


def test_a_large_value_travels_with_its_message(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: it arrives whole, and waits for room instead of ending the term. How: the message
    before it fills the appender of the other log, which is slow.
    """
    arguments, write = [bytes(3000), b"large" * 2000], MemoryAppender._write

    async def slowly(appender: MemoryAppender, log) -> None:
        await asyncio.sleep(0.5 if appender._log == OTHER_LOG else 0)
        await write(appender, log)

    async def main(world: World) -> None:
        world.logs.full_bytes = 1000
        worker, arrived = await send(world, arguments)
        await until(lambda: OTHER_LOG in world.logs.logs)
        await until(lambda: worker.manager.processor(P0).work.outbox.oldest_ms() is None)
        await world.elect(worker, OTHER)
        await until(lambda: arrived == arguments)

    monkeypatch.setattr(MemoryAppender, "_write", slowly)
    monkeypatch.setattr(value_splitter, "INLINE_BYTES_MAX", 4000)
    monkeypatch.setattr(value_splitter, "PIECE_BYTES", 4000)
    run(main)


THIRD_LOG = LogId(2)
CALLEE, TARGET = raw_id(1 << 63, 1), Target(TargetKind.SERVICE, "Greeter", "greet", "")
CALL = Invocation(CALLEE, TARGET, b"")
RETRY_CALL = RetryCall(CALLEE, Caller(raw_id(7, 1), TARGET, 1), None)
RETRIES_PER_TURN = round(PARTITIONS_TURN_S_MAX / outbox.PACED_MESSAGE_S)


async def fill_outboxes(world: World, command: Command, count: int) -> list[outbox.Outbox]:
    """Give two leaders on one node this many messages each, for a partition without a leader."""
    world.table.set(PartitionTable.equal_ranges(3))
    (worker,) = await world.add_workers(1)
    world.place(1, partition=OTHER)
    for partition in (P0, OTHER):
        await world.elect(worker, partition)
    outboxes = [worker.manager.processor(one).work.outbox for one in (P0, OTHER)]

    def fill(context: ApplyContext, _: FireTimer) -> None:
        for _ in range(count):
            context.send_later((1 << 64) - 1, command)

    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(apply._COMMANDS, FireTimer, fill)
        for one in outboxes:
            one._term.propose(one._partition.key_range.start, FireTimer(b""))
        await until(lambda: all(one._end > count for one in outboxes))
    return outboxes


@pytest.mark.parametrize(
    ("command", "per_turn"),
    [
        (RETRY_CALL, RETRIES_PER_TURN),
        (RepeatCall(CALL), RETRIES_PER_TURN),
        (CancelCall(CALLEE, Entry(MessageType.SIGNAL_NOTIFICATION, b""), 1), RETRIES_PER_TURN),
        (Invoke(CALL), 2 * outbox.MESSAGES_PER_TURN_MAX),
    ],
    ids=["retried", "repeated", "cancelled", "ordinary"],
)
def test_retries_and_cancellations_share_a_turn_of_the_loop(
    command: Command, per_turn: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: a new call finds few of them before it in its log, and other messages are not slowed
    down. How: count what two outboxes send in each turn.
    """
    accept, turn, turns = MemoryAppender.submit, SimLoop._turn, [0]

    def begin_turn(loop: SimLoop) -> None:
        turns.append(0)
        turn(loop)

    def count(appender: MemoryAppender, batch, on_committed) -> None:
        turns[-1] += appender._log == THIRD_LOG
        accept(appender, batch, on_committed)

    async def main(world: World) -> None:
        await fill_outboxes(world, command, 100)
        await until(lambda: sum(turns) == 200)
        assert per_turn <= max(turns) <= 2 * per_turn  # A budget can be renewed within a turn.

    monkeypatch.setattr(SimLoop, "_turn", begin_turn)
    monkeypatch.setattr(MemoryAppender, "submit", count)
    run(main)


def test_a_retry_counts_as_stuck_only_while_it_does_not_advance(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Goal: `doctor` reports a log that takes nothing, but no long retry. How: a slow log, which
    then stalls.
    """
    write = MemoryAppender._write

    async def slowly(appender: MemoryAppender, log) -> None:
        await asyncio.sleep(0.5 if appender._log == THIRD_LOG else 0)
        await write(appender, log)

    async def main(world: World) -> None:
        first, _ = await fill_outboxes(world, RETRY_CALL, 100)
        await asyncio.sleep(20)
        assert now_ms(world) - first.oldest_ms() < 1000
        world.logs.held.set(True)
        await asyncio.sleep(20)
        assert now_ms(world) - first.oldest_ms() >= 20_000

    monkeypatch.setattr(outbox, "MESSAGES_MAX", 2)
    monkeypatch.setattr(MemoryAppender, "_write", slowly)
    run(main)
