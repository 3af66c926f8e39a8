"""A node admits two links of one process in the wrong order."""

from __future__ import annotations

from copy import copy

from restate_node.worker_pool.link_exchange import ProcessId
from tests.workers.shop_app import Steps
from tests.workers.worker_world import WorkerWorld, run


def test_a_former_link_does_not_replace_the_newest_one() -> None:
    """Goal: the process stays a lease holder. How: its former link is admitted late, and closes."""

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        await world.connect(Steps().app("w1", "Shop"), "node-1")
        pool = world.nodes["node-1"].workers
        [(name, newest)] = pool.local.holders.items()
        former = copy(newest)
        former.process = copy(newest.process)
        former.process.id = ProcessId(name, newest.process.id.connection - 1)

        async def come_and_go() -> None:
            pool.leases.connect(former, ())
            pool.leases.disconnect(former, 0)

        await world.run("node-1", come_and_go())
        assert pool.leases.table.value.living(name) is not None

    run(story)
