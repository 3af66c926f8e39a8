"""State patches for objects whose handlers run: queued, or refused during an upgrade."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.tables import StateOwner
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.types.execution.invocations import Success
from restate_node.types.introspection import SYS_INBOX
from restate_node.types.messages.invocations import ReadRows, Rows
from restate_node.types.messages.processors import PatchState
from restate_node.types.partition_keys import partition_key_of_key
from tests.roles.worker.invocation_playground import Playground, submit
from tests.roles.worker.worker_world import P0, Worker, World, run

pytestmark = pytest.mark.parametrize("seed", [1, 2, 3])


def state_of(worker: Worker, key: str) -> dict[str, bytes]:
    owner = StateOwner(partition_key_of_key(key), "Counter", key)
    store = worker.manager.stores()[P0]
    return {entry.name: entry.value for entry in tables.state_of(store, owner)}


class Held:
    """An object whose handler writes, waits for the test, and returns what it reads then."""

    def __init__(self, world: World) -> None:
        self.go_on = asyncio.Event()
        self.play = Playground(world, {"Counter/add": self._add})

    async def _add(self, ctx: SdkContext) -> bytes:
        ctx.set("x", b"handler")
        await self.go_on.wait()
        return await ctx.get("x") or b""


def test_a_patch_waits_through_a_change_of_leaders(seed: int) -> None:
    """Goal: after 202 the change takes effect later, also at a new leader; operators see it in the
    inbox. How: patch a busy key, elect another leader, let the handler end there.
    """

    async def main(world: World) -> None:
        held = Held(world)
        one, two = await world.add_workers(2)
        await world.elect(one)
        call = held.play.call("Counter", "add", "k")
        await submit(one, call, wait=False)
        await one.ask(PatchState(P0, "Counter", "k", {"x": b"patched"}))
        rows: Rows = await one.ask(ReadRows(P0, "sys_inbox"))
        [values] = rows.rows
        row = {column.name: v for column, v in zip(SYS_INBOX.columns, values, strict=True)}
        assert str(row["id"]).startswith("mut_1")
        assert (row["service_name"], row["service_key"]) == ("Counter", "k")

        await world.elect(two)
        held.go_on.set()
        assert (await submit(two, call)).outcome == Success(b"handler")
        await world.caught_up(one, two)
        for worker in (one, two):
            assert state_of(worker, "k") == {"x": b"patched"}
            assert worker.hash() == world.expected_hash()

    run(main, seed)
