"""A node admits two links of one process in the wrong order."""

from __future__ import annotations

from copy import copy

import pytest

from restate_node.protocol.workers.leases import LEASE_S
from restate_node.worker_pool.link_exchange import ProcessId
from tests.workers.shop_app import Steps
from tests.workers.worker_world import WorkerWorld, run


@pytest.mark.parametrize("has_dropped", [False, True])
@pytest.mark.parametrize("former_leases", [{}, {"inv_former": None}])
def test_a_former_link_does_not_replace_the_newest_one(has_dropped, former_leases) -> None:
    """Goal: the process keeps the leases of its newest link, also after that has dropped.
    How: its former link is admitted late, and closes.
    """

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        await world.connect(Steps().app("w1", "Shop"), "node-1")
        pool = world.nodes["node-1"].workers
        [(name, newest)] = pool.local.holders.items()
        former = copy(newest)
        former.process = copy(newest.process)
        former.process.id = ProcessId(name, newest.process.id.connection - 1)
        former.process.leases = former_leases

        async def come_and_go() -> tuple[str, ...] | None:
            newest.process.add_lease("inv_newest")
            if has_dropped:
                pool.leases.disconnect(newest, LEASE_S)
            pool.leases.connect(former, ())
            pool.leases.disconnect(former, LEASE_S)
            pool.leases.refresh()
            holder = pool.leases.table.value.living(name)
            return holder and holder.invocations

        assert await world.run("node-1", come_and_go()) == ("inv_newest",)

    run(story)
