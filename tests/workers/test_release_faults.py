"""Releases of workers whose writes fail or land late, with the real SDK in virtual time."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.cluster.metadata.errors import MetadataError
from restate_node.protocol.versions.draining import ROUND_S
from restate_node.roles.admin.registry import SchemaRegistry
from restate_node.roles.admin.replay.checks import ReplayChecker
from tests.waiting import until
from tests.workers.test_kept_releases import Shop
from tests.workers.worker_world import WorkerWorld, run

FAULT_S = 30


@pytest.mark.parametrize("failing", [(SchemaRegistry, "change"), (ReplayChecker, "move_all")])
def test_a_rollback_is_retried_with_pauses(monkeypatch, failing) -> None:
    """Goal: new and open calls reach the old version. How: routing or moving fails for a while."""
    tries = []

    async def fail(*given):
        tries.append(given)
        raise MetadataError("no quorum")

    async def story(world: WorkerWorld) -> None:
        shop = await Shop.open(world)
        await shop.release("v1")
        new = await shop.release("v2")
        await shop.begin("open", waits=True)
        with monkeypatch.context() as patch:
            patch.setattr(*failing, fail)
            await new.stop()
            await shop.approve("open")
            await asyncio.sleep(FAULT_S)
        assert not shop.shipped and 2 <= len(tries) <= FAULT_S / ROUND_S + 3
        await shop.send("new")
        await until(lambda: shop.shipped == {"open": "v1", "new": "v1"}, ROUND_S + 2)

    run(story)


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("fault", ["full", "hung"])
def test_calls_return_from_a_version_that_was_registered_too_late(monkeypatch, fault) -> None:
    """Goal: `doctor` names the disk, and the old worker serves afterwards. How: the new one is
    lost while its write waits for the disk.
    """
    change = SchemaRegistry.change

    async def story(world: WorkerWorld) -> None:
        shop = await Shop.open(world)

        def begin() -> None:
            monkeypatch.setattr(SchemaRegistry, "change", change)
            world.network.cut("worker-3", "node-1")
            world.fail_disk("node-1", fault, 100)

        await shop.release("v1")
        monkeypatch.setattr(SchemaRegistry, "change", lambda *given: begin() or change(*given))
        await asyncio.gather(asyncio.wait_for(shop.release("v2"), 10), return_exceptions=True)
        call = asyncio.gather(shop.send("meanwhile"), return_exceptions=True)
        await asyncio.sleep(30)
        assert ("disk-full" if fault == "full" else "log-store-failed") in await shop.findings()
        await asyncio.gather(call, asyncio.sleep(70))
        assert shop.versions == {"v1", "v2"}
        assert await asyncio.wait_for(shop.serving(), 1) == "v1"

    run(story)
