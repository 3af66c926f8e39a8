"""A handler becomes exclusive while its attempts wait. Whole nodes, in virtual time."""

from __future__ import annotations

import asyncio
from itertools import accumulate

import pytest

from tests.embedding.test_embedded_versions import use_embedded_sessions
from tests.testing.test_changed_kinds import version
from tests.workers.worker_world import WorkerWorld, run

pytestmark = pytest.mark.medium


@pytest.mark.parametrize("wait", ["for embedded code", "for the leases of a silent worker"])
def test_an_attempt_that_waits_takes_the_new_kind(wait: str, monkeypatch) -> None:
    """Goal: no overlap and no dropped write. How: the deploy comes during the attempts' wait."""
    if wait == "for embedded code":
        use_embedded_sessions(monkeypatch)
    running: list[int] = []

    async def story(world: WorkerWorld) -> None:
        await world.cluster(default_num_partitions=1)
        old = await world.connect(version("shared", []), slots=1)
        client = await world.connect(None)

        async def post(path: str):
            return await client.run(client.node.request("POST", path))

        if wait == "for embedded code":
            await old.stop()
        else:
            await post("/User/bob/remind/send")
        for _ in range(4):
            await post("/User/ada/remind/send")
        if wait != "for embedded code":
            old.vanish()
            world.kill("node-1")
            await world.restart("node-1")
        await asyncio.sleep(1)
        await world.connect(version("exclusive", running), version="v2")
        await asyncio.sleep(120)
        assert await post("/User/ada/remind") == 5
        assert max(accumulate(running)) == 1

    run(story)
