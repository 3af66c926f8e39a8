"""A replica downloads a snapshot from a repository that is damaged, or stops answering."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.roles.worker.snapshots.errors import SnapshotCorrupt
from restate_node.roles.worker.snapshots.repository_client import RepositoryClient
from restate_node.roles.worker.snapshots.snapshotter import ANSWER_S_MAX
from restate_node.runtime.ports import ObjectStoreUnavailable
from restate_node.types.log.offsets import Lsn
from tests.roles.worker.snapshots.snapshot_world import P0, Files, Nodes, publish, state
from tests.waiting import until
from tests.worlds import simulated


async def fetch(client: RepositoryClient, at_least: int, *, has_peers: bool = False) -> Files:
    async def ask_peers() -> bool:
        return has_peers

    await client.fetch(directory := Files(), Lsn(at_least), ask_peers)
    return directory


@simulated()
async def test_an_older_snapshot_replaces_a_damaged_one_only_if_it_reaches_the_lsn() -> None:
    """Goal: and no file of the damaged one stays. How: the newer snapshot has more files."""
    nodes = Nodes()
    repository = nodes.node(retained=2)
    await publish(repository, 10)
    await publish(repository, 20, state(20, files=5))
    nodes.bucket.tamper(next(key for key in nodes.bucket.objects if key.endswith("000004.sst")))
    client = RepositoryClient(P0, repository, asyncio.Semaphore())
    assert (await fetch(client, 10)).contents == state(10).contents
    with pytest.raises(SnapshotCorrupt, match="older than the LSN 11"):
        await fetch(client, 11)


@pytest.mark.parametrize("has_peers", [False, True])
@simulated()
async def test_a_stalled_download_is_given_up_only_for_a_peer(has_peers: bool) -> None:
    """Goal: a silent repository keeps no replica from a peer's store, and a slow one still serves.
    How: each request takes long once the snapshots are listed.
    """
    nodes = Nodes()
    await publish(repository := nodes.node(), 10)
    client = RepositoryClient(P0, repository, slots := asyncio.Semaphore())
    async with slots:
        fetching = asyncio.create_task(fetch(client, 10, has_peers=has_peers))
        await until(lambda: client.transfer)
        nodes.bucket.extra_seconds = 10 * ANSWER_S_MAX
    if has_peers:
        with pytest.raises(ObjectStoreUnavailable, match="does not answer"):
            await asyncio.wait_for(fetching, 3 * ANSWER_S_MAX)
    else:
        assert (await fetching).contents == state(10).contents
