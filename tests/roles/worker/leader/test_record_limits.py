"""The size limit of a partition's records, and the handling of larger ones."""

from __future__ import annotations

import pytest

from restate_node.protocol.invocation.reports import (
    REPORT_BYTES_MAX,
    REPORT_ENTRIES_MAX,
    in_pieces,
)
from restate_node.protocol.log.record_limit import RecordLimit, RecordTooLarge
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.types.execution.invocations import Failure, Success
from restate_node.types.execution.progress import ProposedEntry
from restate_node.types.ids import PartitionId
from restate_node.types.options.invoker import InvokerOptions
from restate_node.types.options.worker import WorkerOptions
from restate_node.types.partition_keys import partition_key_of_key
from restate_node.types.partitions import PartitionTable
from tests.roles.worker.invocation_playground import Playground, submit
from tests.roles.worker.worker_world import P0, World, run
from tests.waiting import until

MIB = 1024 * 1024


@pytest.mark.parametrize(
    ("configured", "size", "expected"),
    [
        (32 * MIB, 32 * MIB, None),
        (32 * MIB, 32 * MIB + 1, "raise networking.message-size-limit"),
        (50 * MIB, 49 * MIB, None),
        (50 * MIB, 51 * MIB, "raise networking.message-size-limit"),
        (MIB, 2 * MIB, "raise networking.message-size-limit"),
        (500 * MIB, 128 * MIB, None),
        (500 * MIB, 129 * MIB, "up to 128MiB"),
    ],
)
def test_limits(configured: int, size: int, expected: str | None) -> None:
    """Goal: the configured limit counts. How: a table."""
    limit = RecordLimit(configured)
    if expected is None:
        limit.check(size)
        return
    with pytest.raises(RecordTooLarge, match=expected):
        limit.check(size)


@pytest.mark.parametrize(
    ("sizes", "expected"),
    [
        ([], [[]]),
        ([1, 2, 3], [[1, 2, 3]]),
        ([REPORT_BYTES_MAX, 1], [[REPORT_BYTES_MAX], [1]]),
        ([5, 9 * MIB, 5, 5], [[5], [9 * MIB], [5, 5]]),
        ([9 * MIB, 9 * MIB], [[9 * MIB], [9 * MIB]]),
        ([1] * (REPORT_ENTRIES_MAX + 1), [[1] * REPORT_ENTRIES_MAX, [1]]),
    ],
)
def test_reports_are_cut(sizes: list[int], expected: list[list[int]]) -> None:
    """Goal: entries that fit one by one are stored, whatever came with them. How: a table."""
    pieces = in_pieces([ProposedEntry(0x0403, bytes(size)) for size in sizes])
    assert [[len(entry.payload) for entry in piece] for piece in pieces] == expected


def test_a_value_above_the_limit_ends_the_invocation() -> None:
    """Goal: the caller reads which option to raise, and the key is free; no attempt follows.
    How: a limit of 2000 bytes, a value of 3000, then another call of the same key.
    """

    async def main(world: World) -> None:
        attempts = 0

        async def add(ctx: SdkContext) -> bytes:
            nonlocal attempts
            attempts += 1
            ctx.set("x", ctx.argument * 1000)
            return b"set"

        world.record_bytes_max = 2000
        play = Playground(world, {"Counter/add": add})
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        large = await submit(worker, play.call("Counter", "add", "k", b"abc"))
        assert isinstance(large.outcome, Failure)
        assert "raise networking.message-size-limit" in large.outcome.message
        small = await submit(worker, play.call("Counter", "add", "k", b"a"))
        assert small.outcome == Success(b"set")
        assert attempts == 2

    run(main, 1)


def test_entries_that_each_fit_a_lowered_limit() -> None:
    """Goal: they do not fail together. How: state and a result of 15 kB each, a limit of 20 kB."""

    async def main(world: World) -> None:
        async def add(ctx: SdkContext) -> bytes:
            ctx.set("x", bytes(15_000))
            return bytes(15_000)

        world.record_bytes_max = 20_000
        play = Playground(world, {"Counter/add": add})
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        done = await submit(worker, play.call("Counter", "add", "k", b""))
        assert done.outcome == Success(bytes(15_000))

    run(main, 1)


@pytest.mark.medium
def test_a_result_above_32_mib() -> None:
    """Goal: a raised limit counts. How: a result of 33 MiB."""

    async def main(world: World) -> None:
        async def add(ctx: SdkContext) -> bytes:
            return bytes(33 * MIB)

        play = Playground(world, {"Counter/add": add})
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        call = play.call("Counter", "add", "k")
        result = (await submit(worker, call)).large
        assert result is not None and result.size_bytes == 33 * MIB

    run(main, 1, WorkerOptions(invoker=InvokerOptions(message_size_limit_bytes=50 * MIB)))


def test_messages_wait_for_room() -> None:
    """Goal: a handler that sends more than an appender may hold does not end the leadership, each
    time anew. How: ten messages, of which the log of the other partition takes three at once.
    """

    async def main(world: World) -> None:
        added: list[bytes] = []

        async def spread(ctx: SdkContext) -> bytes:
            for number in range(10):
                ctx.send("Counter", "add", ctx.argument.decode(), b"%d" % number + bytes(1000))
            return b"sent"

        async def add(ctx: SdkContext) -> bytes:
            added.append(ctx.argument[:1])
            return b""

        play = Playground(world, {"Greeter/spread": spread, "Counter/add": add})
        world.table.set(PartitionTable.equal_ranges(2))
        [worker] = await world.add_workers(1)
        other = PartitionId(1)
        world.place(1, partition=other)
        await world.elect(worker)
        await world.elect(worker, other)
        key = next(k for k in map(str, range(99)) if partition_key_of_key(k) >= 1 << 63)
        world.logs.full_bytes = 1500
        assert (await submit(worker, play.call("Greeter", "spread", argument=key.encode()))).is_new

        async def all_have_arrived() -> bool:
            return len(added) == 10

        await until(all_have_arrived)
        assert added == [b"%d" % number for number in range(10)]
        assert world.metadata.epoch(P0).epoch == 1

    run(main, 1)
