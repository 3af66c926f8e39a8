"""More invocations than a node can run at once: all of them run, and each runs once."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from restate_node.protocol.invocation import run_queue
from restate_node.protocol.partition.rows.invocation_table import running
from restate_node.roles.worker.invoker import invoker
from restate_node.roles.worker.invoker.attempt import Attempt
from restate_node.roles.worker.invoker.run_journal import RunJournal
from restate_node.runtime.ports import StoreError
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.types.execution.invocations import Invocation, Success, raw_id
from restate_node.types.ids import PartitionId
from restate_node.types.messages.invocations import (
    ControlAction,
    ControlInvocation,
    SubmitInvocation,
)
from restate_node.types.options.invoker import InvokerOptions
from restate_node.types.options.worker import WorkerOptions
from restate_node.types.partitions import PartitionTable
from tests.roles.worker.invocation_playground import Playground, becomes, column, ended
from tests.roles.worker.worker_world import P0, Worker, World, run
from tests.waiting import until

P1 = PartitionId(1)
ONE_AT_A_TIME = WorkerOptions(invoker=InvokerOptions(concurrent_invocations_limit=1))


class Gate:
    """Services whose handlers wait until the gate is open."""

    def __init__(self, world: World) -> None:
        self.play = Playground(world, {"A/work": self._work, "B/work": self._work})
        self.open = asyncio.Event()
        self.begun: list[str] = []
        self.inside = self.inside_max = 0

    async def send(self, worker: Worker, name: str, partition: PartitionId = P0) -> Invocation:
        """Submit a call. The first letter of its name is the service."""
        call = self.play.call(name[0], "work", argument=name.encode())
        call = replace(call, id=raw_id(partition << 63, self.play.made))
        await worker.ask(SubmitInvocation(partition, call, False))
        return call

    async def until_begun(self, count: int) -> None:
        async def have_begun() -> bool:
            return len(self.begun) >= count

        await until(have_begun)

    async def _work(self, ctx: SdkContext) -> bytes:
        self.begun.append(ctx.argument.decode())
        self.inside += 1
        self.inside_max = max(self.inside_max, self.inside)
        await self.open.wait()
        self.inside -= 1
        return b"done"


async def leader_of_two(world: World, workers: int = 1) -> Worker:
    world.table.set(PartitionTable.equal_ranges(2))
    leader, *_ = await world.add_workers(workers)
    world.place(*range(1, workers + 1), partition=P1)
    await world.elect(leader)
    await world.elect(leader, P1)
    return leader


def test_partitions_share_the_slots_of_their_node() -> None:
    """Goal: runs above the limit of the node wait, and partitions take turns. How: one slot, and
    a backlog in each of two partitions.
    """

    async def main(world: World) -> None:
        gate = Gate(world)
        worker = await leader_of_two(world)
        for name in ("A0", "A1", "A2", "A3"):
            await gate.send(worker, name)
        for name in ("B1", "B2"):
            await gate.send(worker, name, P1)
        gate.open.set()
        await gate.until_begun(6)
        assert (gate.begun, gate.inside_max) == (["A0", "A1", "B1", "A2", "B2", "A3"], 1)

    run(main, options=ONE_AT_A_TIME)


def test_a_former_leader_frees_its_slots_and_its_queue() -> None:
    """Goal: the other partitions of the node get them. How: partition 0 has the only slot and
    a queue, and then moves to another node.
    """

    async def main(world: World) -> None:
        gate = Gate(world)
        worker = await leader_of_two(world, workers=2)
        for name, partition in (("A0", P0), ("A1", P0), ("A2", P0), ("B0", P1)):
            await gate.send(worker, name, partition)
        await world.elect(world.workers[1])
        await gate.until_begun(3)
        assert "B0" in gate.begun
        for name in ("B1", "B2", "B3"):
            await gate.send(worker, name, P1)

    run(main, options=ONE_AT_A_TIME)


@pytest.mark.parametrize(("limit", "slow_max"), [(3, 2), (16, 14)])
def test_a_slow_service_leaves_slots_for_others(limit: int, slow_max: int) -> None:
    """Goal: another service runs at once. How: a backlog of A in two partitions, then B."""

    async def main(world: World) -> None:
        gate = Gate(world)
        worker = await leader_of_two(world)
        for number in range(2 * limit):
            await gate.send(worker, f"A{number}", PartitionId(number % 2))
        await gate.send(worker, "B0")
        await gate.until_begun(slow_max + 1)
        assert [name[0] for name in gate.begun] == ["A"] * slow_max + ["B"]
        gate.open.set()
        await gate.until_begun(2 * limit + 1)

    run(main, options=WorkerOptions(invoker=InvokerOptions(concurrent_invocations_limit=limit)))


@pytest.mark.parametrize("event", ["none", "new term"])
def test_a_backlog_in_rows_runs_once(monkeypatch, event: str) -> None:
    """Goal: also if a former term has left rows. How: a front of two; one in the rows is killed."""
    monkeypatch.setattr(run_queue, "IN_MEMORY_MAX", 2)
    names = [f"A{number}" for number in range(9)]

    async def main(world: World) -> None:
        gate = Gate(world)
        worker, other = await world.add_workers(2)
        await world.elect(worker)
        calls = [await gate.send(worker, name) for name in names]
        if event == "new term":
            await world.elect(other)
            await world.elect(worker)
        await worker.ask(ControlInvocation(P0, calls[6].id, ControlAction.KILL))
        gate.open.set()
        for call in calls:
            await ended(worker, call.id)
        assert gate.begun[-7:] == [*names[1:6], *names[7:]]

    run(main, options=ONE_AT_A_TIME)


def test_a_new_leader_does_not_repeat_a_run_that_has_just_ended(monkeypatch) -> None:
    """Goal: a call runs once, however long the leader needs to read its backlog. How: it reads
    the table only when a run has ended whose end is not in the log yet.
    """
    begin, may_begin = invoker.Invoker.begin, asyncio.Event()

    async def late_begin(self: invoker.Invoker) -> None:
        await may_begin.wait()
        await begin(self)

    monkeypatch.setattr(invoker.Invoker, "begin", late_begin)

    async def main(world: World) -> None:
        gate = Gate(world)
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        call = await gate.send(worker, "A0")
        world.logs.held.set(True)
        gate.open.set()
        await becomes(worker, call.id, "ready")
        assert running(worker.manager.stores()[P0]) == [call.id]
        may_begin.set()
        await asyncio.sleep(1)
        assert gate.begun == ["A0"]

    run(main)


def raises_once(monkeypatch, owner: type, name: str, error: Exception) -> None:
    original = getattr(owner, name)

    def broken(*_: object) -> None:
        monkeypatch.setattr(owner, name, original)
        raise error

    monkeypatch.setattr(owner, name, broken)


def test_an_internal_error_fails_only_the_attempt(monkeypatch) -> None:
    """Goal: the invocation is retried, and operators see why. How: an attempt raises once."""
    raises_once(monkeypatch, Attempt, "_open", KeyError("a bug"))

    async def main(world: World) -> None:
        gate = Gate(world)
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        call = await gate.send(worker, "A0")
        await gate.until_begun(1)
        assert "internal error (KeyError)" in str(await column(worker, call.id, "last_failure"))
        gate.open.set()
        assert (await ended(worker, call.id)).outcome == Success(b"done")

    run(main)


def test_a_run_that_fails_is_found_by_the_next_term(monkeypatch) -> None:
    """Goal: a leader does not continue without one of its runs. How: a run cannot read once."""
    raises_once(monkeypatch, RunJournal, "read_record", StoreError("a bad moment"))

    async def main(world: World) -> None:
        gate = Gate(world)
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        await gate.send(worker, "A0")
        await asyncio.sleep(1)
        await world.elect(worker)
        await gate.until_begun(1)

    run(main)
