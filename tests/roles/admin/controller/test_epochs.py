"""The controller's copy of the epoch metadata never goes back."""

from __future__ import annotations

from restate_node.protocol.controller.placement import CompleteReconfiguration
from restate_node.roles.admin.controller.epochs import EpochCache
from restate_node.runtime.simulated.hosts import SimClock
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.patching import Original, around, patched
from restate_node.types.cluster.metadata_kv import VersionedValue
from restate_node.types.ids import PartitionId, PlainNodeId, Version
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.partitions import EpochMetadata
from restate_node.wire.metadata_keys import epoch_metadata_key
from restate_node.wire.partitions import encode_epoch_metadata
from tests.worlds import MemoryStore, simulated

P0 = PartitionId(0)


@simulated()
async def test_a_late_read_does_not_undo_a_commit(loop: SimLoop) -> None:
    """Goal: the copy keeps the newer version. How: a move completes while an answer travels."""
    store, one_node = MemoryStore(), ReplicationProperty.of_nodes(1)
    placed = EpochMetadata(Version(0)).set_initial_current(one_node, (PlainNodeId(1),), 0)
    moving = placed.reconfigure(one_node, (PlainNodeId(2),), 0)
    blob = encode_epoch_metadata(moving, P0)
    store.values[epoch_metadata_key(P0)] = VersionedValue(moving.version, blob)
    cache = EpochCache(store, SimClock(loop))
    assert await cache.read([P0])

    async def overtaken(get: Original, *arguments: object) -> VersionedValue:
        value = await get(*arguments)
        assert await cache.commit([CompleteReconfiguration(P0, "ready")], lambda _: None)
        return value

    with patched([around(MemoryStore, "get", overtaken)]):
        assert not await cache.read([P0])
    assert cache.metadata() == {P0: moving.complete()}
