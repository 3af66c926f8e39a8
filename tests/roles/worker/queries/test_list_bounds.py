"""A worker reports where the sorted lists of its partitions begin."""

from __future__ import annotations

from restate_node.types.messages.invocations import ReadBounds, Reading, ReadRows
from tests.roles.worker.invocation_playground import Playground, column, submit
from tests.roles.worker.worker_world import P0, World, run


def test_a_list_begins_at_the_newest_invocation() -> None:
    """Goal: the bound is exact, and partitions of other nodes have none. How: ask about a
    partition with one invocation, and about one that does not run here.
    """

    async def main(world: World) -> None:
        async def greet(_: object) -> bytes:
            return b"hello"

        call = Playground(world, {"Greeter/greet": greet}).call("Greeter", "greet")
        [worker] = await world.add_workers(1)
        await world.elect(worker)
        await submit(worker, call)
        reads = (ReadRows(p, "sys_invocation", reading=Reading.NEWEST_FIRST) for p in (P0, P0 + 99))
        bounds = await worker.ask(ReadBounds(tuple(reads)))
        assert bounds.times_ms == {P0: await column(worker, call.id, "created_at")}

    run(main)
