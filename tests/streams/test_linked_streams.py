"""Workers write and read streams on their links, in virtual time."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from typing import Any

import pytest
import restate

import restate_node
from restate_node.cluster.stream_reader import OPENING
from restate_node.node.serving.ingress_api import ingress_api
from restate_node.protocol.partition.rows.stream_table import STREAM
from restate_node.protocol.partition.rows.tables import rows_of
from restate_node.roles.http_ingress.streams import SLOW_S_MAX
from restate_node.roles.worker.leader.stream_readers import ROUND_S
from restate_node.runtime.asgi_calls import request_scope
from restate_node.types.execution.streams import ADDRESSES, STREAM_HEADER
from restate_node.types.options.ingress import IngressOptions
from tests.streams.readers import all_of, text_of
from tests.waiting import until
from tests.workers.worker_world import NAMES, WorkerProcess, WorkerWorld, run


class Teller:
    """A workflow and a service whose steps write their name and a number, ten times a second."""

    def __init__(self, **options: Any) -> None:
        self.paths: list[str] = []
        """The address of each step that has begun."""
        story, service = restate.Workflow("Story"), restate.Service("Teller", **options)

        async def tell(ctx: restate.Context, name: str) -> None:
            address = ctx.request().attempt_headers[STREAM_HEADER]
            self.paths.append(address[address.index(ADDRESSES) :])
            number = len(self.paths)
            async with restate_node.stream(ctx, name) as out:
                for _ in range(10):
                    await out.write(str(number))
                    await asyncio.sleep(0.1)

        async def steps(ctx: restate.Context, names: str) -> None:
            for name in names:
                await ctx.run_typed(name, tell, ctx=ctx, name=name)

        @story.main()
        async def run(ctx: restate.WorkflowContext, names: str) -> None:
            await steps(ctx, names)

        @service.handler()
        async def ask(ctx: restate.Context, names: str) -> None:
            await steps(ctx, names)

        self.app = restate.app([story, service])


async def send(caller: WorkerProcess, target: str, names: str) -> str:
    return (await caller.run(caller.node.request("POST", f"/{target}/send", names)))["invocationId"]


def read(caller: WorkerProcess, invocation: str) -> asyncio.Task[Any]:
    return caller.run(all_of(caller.node.stream(invocation)))


def stream_rows(world: WorkerWorld) -> int:
    stores = [store for node in world.nodes.values() for store in node.partitions.stores().values()]
    return sum(1 for store in stores for _ in rows_of(store, STREAM))


@pytest.mark.medium
def test_workers_and_readers_move_to_other_nodes() -> None:
    """Goal: a node that stops costs no text. How: both are at that node, in mid-sentence."""

    async def story(world: WorkerWorld) -> None:
        await world.cluster(3)
        teller = Teller()
        await world.connect(teller.app, *reversed(NAMES))
        caller = await world.connect(None, *reversed(NAMES))
        ids = [await send(caller, f"Story/{key}/run", "ab") for key in "uvwxyz"]
        readers = [read(caller, invocation) for invocation in ids]
        await asyncio.sleep(0.3)
        world.nodes["node-3"].tasks.request_shutdown("the test stops it")
        for invocation, events in zip(ids, await asyncio.gather(*readers), strict=True):
            text = text_of(events)
            assert text == text_of(await read(caller, invocation)) and text.keys() == {"a", "b"}
            assert all(part == part[: len(part) // 10] * 10 for part in text.values()), text

    run(story)


def test_a_stale_attempt_and_a_repeated_write() -> None:
    """Goal: only the running attempt writes, and each write once. How: use the addresses of two
    attempts of one run by hand.
    """

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        teller, caller = Teller(), await world.connect(None)
        first = await world.connect(teller.app)
        reader = read(caller, await send(caller, "Teller/ask", "a"))
        await until(lambda: teller.paths)
        await asyncio.sleep(0.3)
        first.kill()
        await world.connect(teller.app)
        await until(lambda: len(teller.paths) == 2)
        stale, running = teller.paths

        async def status(path: str, sequence: int, **more: object) -> int:
            write = {"part": "own", "writer": "w", "sequence": sequence, "chunks": [str(sequence)]}
            try:
                await caller.run(caller.node.request("POST", path, write | more))
            except restate.HttpError as error:
                return error.status_code
            return 204

        assert [await status(path, 0) for path in (stale, running[:-1], running + "é")] == [409] * 3
        assert [await status(running, number) for number in (0, 0, 2, 1, 0)] == [
            *(204, 204, 400, 204, 204)
        ]
        assert [await status(running, 2, end=True), await status(running, 3)] == [204, 400]
        assert await status(running, 0, part="\n") == await status(running, -1) == 400
        assert text_of(await reader) == {"a": "2" * 10, "own": "012"}
        assert await status(running, 0) == 409

    run(story)


@pytest.mark.parametrize("target", ["Teller/ask", "Story/old/run"])
def test_a_restart_keeps_the_text_of_its_steps(target: str) -> None:
    """Goal: also under a new key, and a second time. How: restart from the second step."""

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        caller = await world.connect(Teller().app)
        invocation = await send(caller, target, "ab")
        assert text_of(await read(caller, invocation)) == {"a": "1" * 10, "b": "2" * 10}
        for number in "345":
            key = f"&key=new-{number}" if target.startswith("Story") else ""
            path = f"/invocations/{invocation}/restart-as-new?from=2{key}"
            invocation = (await caller.run(caller.node.admin("PATCH", path)))["new_invocation_id"]
            assert text_of(await read(caller, invocation)) == {"a": "1" * 10, "b": number * 10}

    run(story)


def test_a_restart_within_steps_side_by_side() -> None:
    """Goal: a kept step keeps only its own text. How: the dropped step has ended before it."""
    service, words = restate.Service("Both"), iter("xab")

    @service.handler()
    async def ask(ctx: restate.Context, _: str) -> None:
        async def tell(part: str, pause_s: float) -> None:
            await asyncio.sleep(pause_s)
            async with restate_node.stream(ctx, part) as out:
                await out.write(next(words))

        slow = ctx.run_typed("slow", tell, part="slow", pause_s=1)
        await restate.gather(slow, ctx.run_typed("quick", tell, part=str(len(ids)), pause_s=0))

    ids: list[str] = []

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        caller = await world.connect(restate.app([service]))
        first = await send(caller, "Both/ask", "")
        assert text_of(await read(caller, first)) == {"0": "x", "slow": "a"}
        ids.append(first)
        path = f"/invocations/{first}/restart-as-new?from=1"
        second = (await caller.run(caller.node.admin("PATCH", path)))["new_invocation_id"]
        assert text_of(await read(caller, second)) == {"slow": "a", "1": "b"}

    run(story)


def test_a_stream_without_retention_stays_for_a_minute() -> None:
    """Goal: readers get its end, and then no row is left. How: count the rows."""

    async def story(world: WorkerWorld) -> None:
        await world.cluster()
        caller = await world.connect(
            Teller(journal_retention=timedelta(0), idempotency_retention=timedelta(0)).app
        )
        invocation = await send(caller, "Teller/ask", "a")
        for _ in range(2):
            *chunks, end = await read(caller, invocation)
            assert (len(chunks), end.data) == (10, {"status": "succeeded", "output": None})
        assert stream_rows(world)
        await asyncio.sleep(61)
        assert not stream_rows(world)
        with pytest.raises(restate.HttpError, match="404"):
            await read(caller, invocation)

    run(story)


def test_slow_readers_give_way() -> None:
    """Goal: readers are bounded, and one that takes nothing frees its slot. How: room for three
    readers, which take only the opening.
    """

    async def story(world: WorkerWorld) -> None:
        await world.cluster(ingress=IngressOptions(concurrent_api_requests_limit=4))
        caller = await world.connect(Teller().app)
        later = await caller.run(caller.node.request("POST", "/Teller/ask/send?delay=1h", "a"))
        path = f"/restate/invocation/{later['invocationId']}/stream"
        statuses: list[int] = []

        async def take_head(message: Any) -> None:
            if "status" in message:
                statuses.append(message["status"])
            elif message.get("more_body") and not message["body"].startswith(OPENING):
                await asyncio.Event().wait()

        async def read_slowly() -> None:
            ingress = ingress_api(world.nodes["node-1"])
            for _ in range(2):
                scopes = (request_scope("GET", path, ()) for _ in range(4))
                await asyncio.gather(*(ingress(one, asyncio.Future, take_head) for one in scopes))

        async with asyncio.timeout(2 * (ROUND_S + SLOW_S_MAX) + 1):
            await world.run("node-1", read_slowly())
        assert sorted(statuses) == [200] * 6 + [503] * 2

    run(story)
