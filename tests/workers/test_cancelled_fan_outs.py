"""The stop of a caller whose calls wait for the slots of a worker, in virtual time."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest
import restate

from restate_node.node.node import Node
from restate_node.protocol.partition.invocations.open_calls import POSTPONED_MS_MIN
from restate_node.roles.admin.invocation_control import InvocationControl
from restate_node.roles.admin.rest.batches import BatchExecutor
from restate_node.sim.workloads.batch_operations import read_rows
from restate_node.types.execution.batches import BatchAction, BatchPart, BatchRequest
from restate_node.types.execution.invocation_filters import Selection
from restate_node.types.options.invoker import InvokerOptions
from restate_node.types.options.worker import WorkerOptions
from restate_node.worker_pool.worker import RESERVED_S
from tests.waiting import until
from tests.workers.worker_world import WorkerProcess, WorkerWorld, run

pytestmark = pytest.mark.medium
STEP_S = 30


class FanOut:
    """A caller on one worker, and its calls on another worker with one slot."""

    def __init__(self, calls: int) -> None:
        parent, mail = restate.Service("Parent"), restate.Service("Mail")
        letter = restate.Workflow("Letter")
        self.apps = restate.app([parent]), restate.app([mail, letter])
        self.begun: list[int] = []

        @mail.handler()
        async def one(ctx: restate.Context, number: int) -> None:
            self.begun.append(number)
            await ctx.run_typed("deliver", deliver)

        @letter.main()
        async def write(ctx: restate.WorkflowContext, number: int) -> None:
            self.begun.append(number)
            await ctx.run_typed("deliver", deliver)

        @parent.handler()
        async def through(ctx: restate.Context, number: int) -> None:
            await ctx.workflow_call(write, str(number), number)

        @parent.handler()
        async def spread(ctx: restate.Context, kind: str) -> None:
            call = {
                "calls": lambda number: ctx.service_call(one, number),
                "scoped": lambda number: ctx.scope("mail").service_call(one, number),
                "workflows": lambda number: ctx.workflow_call(write, str(number), number),
                "grandchildren": lambda number: ctx.service_call(through, number),
            }[kind]
            await restate.gather(*map(call, range(calls)))

    async def start(self, world: WorkerWorld, kind: str) -> None:
        self.parent: WorkerProcess = await world.connect(self.apps[0], name="parent")
        await world.connect(self.apps[1], name="mail", slots=1)
        self.client: WorkerProcess = await world.connect(None)
        self.invocation = await send(self.client, "/Parent/spread", kind)
        await until(lambda: self.begun)
        await asyncio.sleep(5)

    async def stop(self, action: str) -> None:
        path = f"/invocations/{self.invocation}/{action}"
        await self.client.run(self.client.node.admin("PATCH", path))


async def send(process: WorkerProcess, path: str, body: object) -> str:
    return (await process.run(process.node.request("POST", f"{path}/send", body)))["invocationId"]


async def deliver() -> None:
    await asyncio.sleep(STEP_S)


@pytest.mark.parametrize(
    ("calls", "kind"),
    [(2, "calls"), (60, "calls"), (3, "scoped"), (8, "workflows"), (8, "grandchildren")],
)
@pytest.mark.parametrize("action", ["cancel", "kill"])
def test_no_waiting_call_begins(action: str, calls: int, kind: str) -> None:
    """Goal: none of their code runs, on any partition, and the slot serves others afterwards."""
    fan_out = FanOut(calls)

    async def scenario(world: WorkerWorld) -> None:
        await world.cluster(3)
        await fan_out.start(world, kind)
        [holder] = fan_out.begun
        await fan_out.stop(action)
        await asyncio.sleep(POSTPONED_MS_MIN / 1000 + STEP_S)
        await send(fan_out.client, "/Mail/one", -1)
        await until(lambda: -1 in fan_out.begun, 5)
        assert set(fan_out.begun) == {holder, -1}

    run(scenario)


@pytest.mark.parametrize("restarts", [False, True])
def test_calls_that_are_not_cancelled_run_after_a_minute(restarts: bool) -> None:
    """Goal: also under a new leader. How: the caller has no worker to cancel them."""
    fan_out = FanOut(3)

    async def scenario(world: WorkerWorld) -> None:
        await world.cluster()
        await fan_out.start(world, "calls")
        fan_out.parent.kill()
        await fan_out.stop("cancel")
        minute = asyncio.create_task(asyncio.sleep(POSTPONED_MS_MIN / 1000 - 1))
        if restarts:
            await asyncio.sleep(1)
            world.kill("node-1")
            await world.restart("node-1")
        await minute
        assert len(set(fan_out.begun)) == 1
        await until(lambda: set(fan_out.begun) == {0, 1, 2}, 2 * STEP_S)

    run(scenario)


def test_a_retry_ends_the_postponement() -> None:
    """Goal: the calls of a killed caller run again without a minute's delay."""
    fan_out = FanOut(3)

    async def scenario(world: WorkerWorld) -> None:
        await world.cluster()
        await fan_out.start(world, "calls")
        await fan_out.stop("kill")
        await asyncio.sleep(RESERVED_S)
        await world.connect(fan_out.apps[1], name="mail")
        await fan_out.stop("retry?repeat=deliver")
        await until(lambda: set(fan_out.begun) == {0, 1, 2}, 10)

    run(scenario)


@pytest.mark.parametrize("nodes", [1, 3])
def test_the_slot_of_a_stopped_call_is_reserved(nodes: int) -> None:
    """Goal: requests in the wrong order start nothing, whichever node leads the call."""
    fan_out = FanOut(0)

    async def scenario(world: WorkerWorld) -> None:
        await world.cluster(nodes)
        client = await world.connect(fan_out.apps[1], name="mail", slots=1)
        for first in range(0, 12, 2):
            calls = [await send(client, f"/Letter/{first}/write", first)]
            await until(lambda first=first: first in fan_out.begun)
            calls.append(await send(client, f"/Letter/{first + 1}/write", first + 1))
            for call in calls:
                await asyncio.sleep(RESERVED_S / 2)
                await client.run(client.node.admin("PATCH", f"/invocations/{call}/kill"))
        assert fan_out.begun == list(range(0, 12, 2))

    run(scenario)


async def fill(world: WorkerWorld, fan_out: FanOut, full: str, slots: int) -> WorkerProcess:
    """Start a cluster whose only node, or whose worker for mail, has so many slots."""
    if full == "node":
        invoker = InvokerOptions(concurrent_invocations_limit=slots)
        await world.cluster(worker=WorkerOptions(invoker=invoker))
    else:
        await world.cluster(3 if full == "worker of three nodes" else 1)
    await world.connect(fan_out.apps[0], name="parent")
    return await world.connect(
        fan_out.apps[1], name="mail", slots=None if full == "node" else slots
    )


@pytest.mark.parametrize("full", ["node", "worker", "worker of three nodes"])
def test_another_caller_gets_the_slot_at_once(full: str) -> None:
    """Goal: a stop starts none of its calls, and leaves no slot empty. How: a client's call waits
    behind those of a caller.
    """
    fan_out = FanOut(8)

    async def scenario(world: WorkerWorld) -> None:
        fan_out.client = client = await fill(world, fan_out, full, 3 if full == "node" else 1)
        for bystander in (-1, -2):
            fan_out.begun.clear()
            fan_out.invocation = await send(client, "/Parent/spread", "calls")
            await asyncio.sleep(5)
            await send(client, "/Mail/one", bystander)
            await asyncio.sleep(1)
            running = list(fan_out.begun)
            assert running and bystander not in running
            await fan_out.stop("kill")
            await until(lambda bystander=bystander: bystander in fan_out.begun, RESERVED_S / 2)
            await asyncio.sleep(STEP_S)
            assert set(fan_out.begun) == {*running, bystander}

    run(scenario)


@pytest.mark.parametrize("full", ["node", "worker", "worker of three nodes"])
def test_a_reservation_ends_and_passes_on(full: str) -> None:
    """Goal: requests in the wrong order start nothing, and a call that none reaches begins."""
    fan_out = FanOut(0)

    async def scenario(world: WorkerWorld) -> None:
        client = await fill(world, fan_out, full, 1)
        calls = []
        for number in range(4):
            calls.append(await send(client, f"/Letter/{number}/write", number))
            await asyncio.sleep(1)
        for call in calls[:3]:
            await client.run(client.node.admin("PATCH", f"/invocations/{call}/kill"))
            await asyncio.sleep(RESERVED_S / 4)
        assert fan_out.begun == [0]
        await until(lambda: fan_out.begun == [0, 3], RESERVED_S / 2)

    run(scenario)


@pytest.mark.parametrize("full", ["node", "worker", "worker of three nodes"])
def test_single_kills_of_many_running_calls_start_none(full: str) -> None:
    """Goal: also if the worker has fewer slots while killed steps end, and if another service's
    calls free slots of the node. How: the oldest call first, as Restate's CLI does.
    """
    fan_out, other = FanOut(0), restate.Service("Other")

    @other.handler()
    async def ping(ctx: restate.Context) -> None:
        pass

    async def scenario(world: WorkerWorld) -> None:
        client = await fill(world, fan_out, full, 24 if full == "node" else 8)
        await world.connect(restate.app([other]), name="other")
        numbers = range(32 if full == "node" else 20)
        calls = [await send(client, f"/Letter/{one}/write", one) for one in numbers]
        await asyncio.sleep(1)
        running = list(fan_out.begun)
        assert len(running) < len(calls)
        for call in calls:
            await client.run(client.node.admin("PATCH", f"/invocations/{call}/kill"))
            await client.run(client.node.request("POST", "/Other/ping"))
            await asyncio.sleep(0.03)
        await asyncio.sleep(2 * RESERVED_S)
        assert fan_out.begun == running

    run(scenario)


def test_a_handler_sees_its_own_cancellation() -> None:
    """Goal: it can undo what its sender has done. How: `node.cancel`, while it waits for a slot."""
    fan_out = FanOut(0)

    async def scenario(world: WorkerWorld) -> None:
        await world.cluster()
        client = await world.connect(fan_out.apps[1], name="mail", slots=1)
        await send(client, "/Mail/one", 0)
        await until(lambda: fan_out.begun)
        assert await client.run(client.node.cancel(await send(client, "/Mail/one", 1)))
        await until(lambda: fan_out.begun == [0, 1], 2 * STEP_S)

    run(scenario)


async def cancel_letters(node: Node) -> None:
    """As `restatectl` does with a low `--rate`. A node in virtual time has no SQL."""
    controls = InvocationControl(node.parts.calls, node.ports.stream())
    batches = BatchExecutor(controls, node.cache.schema, node.ports.stream())
    rows = await read_rows(SimpleNamespace(node=node), "Letter", "")
    request = BatchRequest(BatchAction.CANCEL, Selection(service="Letter"))
    plan = await batches.plan_for(request, rows, [])
    for subject in plan.subjects:
        await batches.apply(BatchPart(request.action, plan.batch, [subject]), "ada")


@pytest.mark.parametrize("count", [1, 3])
def test_only_a_batch_of_one_reaches_a_waiting_handler(count: int) -> None:
    """Goal: a bulk cancellation runs no code, also in parts of one. How: plan and apply."""
    fan_out = FanOut(0)

    async def scenario(world: WorkerWorld) -> None:
        await world.cluster()
        client = await world.connect(fan_out.apps[1], name="mail", slots=1)
        await send(client, "/Mail/one", 0)
        await until(lambda: fan_out.begun)
        for number in range(1, count + 1):
            await send(client, f"/Letter/{number}/write", number)
        await world.run("node-1", cancel_letters(world.nodes["node-1"]))
        await asyncio.sleep(2 * STEP_S)
        assert fan_out.begun == ([0, 1] if count == 1 else [0])

    run(scenario)
