"""Other callers beside a cancelled caller that has no worker, on whole nodes in virtual time."""

from __future__ import annotations

import asyncio

import pytest
import restate

from restate_node.roles.admin.grpc.invocation_explainer import InvocationExplainer
from restate_node.types.execution.attempts import POSTPONEMENT
from restate_node.wire.pb.operator_pb2 import ExplainInvocationRequest
from tests.waiting import until
from tests.workers.test_cancelled_fan_outs import send
from tests.workers.worker_world import WorkerWorld, run

pytestmark = pytest.mark.medium


@pytest.mark.parametrize("waits_for", ["its key", "a worker, with its key", "a worker"])
def test_a_postponed_call_blocks_nobody(waits_for: str) -> None:
    """Goal: a customer gets the object or the worker, and `why` names the postponement."""
    shop, stock, begun, callees = restate.Service("Shop"), restate.VirtualObject("Stock"), [], []

    async def work(who: str) -> None:
        begun.append(who)
        await asyncio.sleep(3)

    @stock.handler()
    async def take(ctx: restate.ObjectContext, who: str) -> None:
        await ctx.run_typed("take", work, who=who)

    @stock.handler(kind="shared")
    async def look(ctx: restate.ObjectSharedContext, who: str) -> None:
        await ctx.run_typed("look", work, who=who)

    @shop.handler()
    async def order(ctx: restate.Context) -> None:
        call = ctx.object_call(look if waits_for == "a worker" else take, "lamp", "cancelled")
        callees.append(await call.invocation_id())
        await call

    async def scenario(world: WorkerWorld) -> None:
        await world.cluster()
        shop_worker = await world.connect(restate.app([shop]), name="shop")
        client = await world.connect(restate.app([stock]), name="stock", slots=1)
        await send(client, f"/Stock/{'lamp' if waits_for == 'its key' else 'desk'}/take", "first")
        caller = await send(client, "/Shop/order", None)
        await until(lambda: callees)
        shop_worker.kill()
        await client.run(client.node.admin("PATCH", f"/invocations/{caller}/cancel"))
        await send(client, "/Stock/lamp/take", "customer")
        await until(lambda: len(begun) == 2, 3.5)
        assert begun == ["first", "customer"]
        node = world.nodes["node-1"]
        explainer = InvocationExplainer(node.parts.calls, node.cache.schema)
        request = ExplainInvocationRequest(id=callees[0])
        found = await world.run("node-1", explainer.explain_invocation(request))
        assert found.waits_for.startswith(f"{POSTPONEMENT}its caller {caller}")

    run(scenario)
