"""Versions whose workers lack services, in virtual time."""

from __future__ import annotations

import asyncio

import pytest
import restate

from restate_node.embedding import EmbeddingError
from tests.workers.shop_app import Steps
from tests.workers.test_kept_releases import Shop
from tests.workers.worker_world import WorkerWorld, run


def test_a_worker_without_services_is_no_release() -> None:
    """Goal: it drops no service. How: it comes as a new version, and the old worker stops."""

    async def story(world: WorkerWorld) -> None:
        shop = await Shop.open(world)
        await (await shop.release("v1")).stop()
        with pytest.raises(EmbeddingError, match="has no services"):
            await world.connect(restate.app([]), version="v2")
        await asyncio.sleep(40)
        assert shop.versions == {"v1"}

    run(story)


def test_a_service_follows_the_chosen_version_with_its_first_worker() -> None:
    """Goal: its calls do not wait, and the operator learns where they go. How: `workers use`, just
    after the old version has lost the worker of one service.
    """

    async def story(world: WorkerWorld) -> None:
        shop = await Shop.open(world)
        await shop.release("v1")
        await (await world.connect(Steps().app("v1", "Mail"), version="v1")).stop()
        await shop.release("v2")
        await world.connect(Steps().app("v2", "Mail"), version="v2")
        used = await shop.admin("POST /workers/use", {"application": "shop", "version": "v1"})
        listed = await shop.admin("GET /workers")
        assert used["elsewhere"] == {"Mail": listed["versions"][0]["deployment"]}
        assert listed["elsewhere"] == used["elsewhere"]
        async with asyncio.timeout(1):
            assert (await shop.serving(), await shop.request("/Mail/work", ["", 0])) == ("v1", "v2")
        await world.connect(Steps().app("v1", "Mail"), version="v1")
        await asyncio.sleep(1)
        assert await shop.request("/Mail/work", ["", 0]) == "v1"

    run(story)
