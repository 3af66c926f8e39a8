"""Replicas that are new, behind the trim point or damaged get their stores from other replicas."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any

import pytest
import structlog

from restate_node.protocol.partition.rows import tables
from restate_node.roles.admin.controller.configuration_change import change_configuration
from restate_node.roles.admin.sql.partition_rows import PartitionRows
from restate_node.roles.admin.state_patch import StatePatcher
from restate_node.roles.worker.leader import log_trimmer
from restate_node.roles.worker.replica import applier
from restate_node.roles.worker.snapshots import checkpoint_server
from restate_node.runtime.memory_budget import MemoryBudget
from restate_node.runtime.simulated import disk
from restate_node.types.cluster.cluster_configuration import ClusterConfiguration
from restate_node.types.ids import LogId, PartitionId
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.messages.checkpoints import CheckpointPiece
from restate_node.types.messages.invocations import ReadRows
from restate_node.types.messages.processors import ProcessorStatus, ReplayStatus
from restate_node.types.options.snapshots import SnapshotOptions
from restate_node.types.options.worker import WorkerOptions
from tests.node.node_world import NodeWorld, run
from tests.waiting import until

P0 = PartitionId(0)
KEYS = {f"k{number}" for number in range(20)}
SOON = WorkerOptions(trim_delay_interval_ms=0)


@pytest.fixture(autouse=True)
def quick_and_small(monkeypatch: pytest.MonkeyPatch) -> None:
    """Logs are trimmed within seconds, and a store has many pieces."""
    monkeypatch.setattr(applier, "FLUSH_INTERVAL_S", 0.5)
    monkeypatch.setattr(log_trimmer, "PROPOSE_INTERVAL_S", 0.2)
    monkeypatch.setattr(disk, "FILE_PIECE_BYTES_MAX", 16)


async def start(world: NodeWorld, *numbers: int, copies: int = 1, **options: Any) -> None:
    names = [f"node-{number}" for number in numbers]
    replication = ReplicationProperty.of_nodes(copies)
    for name in names:
        options = {"worker": SOON, **options}
        world.start(name, default_num_partitions=1, default_replication=replication, **options)
    await world.ready(*names)
    server = world.nodes[names[0]].metadata_server
    await until(lambda: len(server.status().voters) >= len(names))


async def write_key(world: NodeWorld, key: str) -> int:
    node = world.nodes["node-1"]
    patcher = StatePatcher(node.cache, node.parts.membership, node.fabric)
    return await world.run("node-1", patcher.patch("S", key, {"v": key.encode()}, None))


async def write_keys(world: NodeWorld) -> None:
    await until(lambda: any(map(world.leads, world.nodes)))
    for key in sorted(KEYS):
        await write_key(world, key)


async def trim_point(world: NodeWorld, name: str = "node-1") -> int:
    return await world.run(name, world.nodes[name].parts.log.bifrost.trim_point(LogId(0)))


async def trimmed(world: NodeWorld) -> None:
    async with asyncio.timeout(30):
        while await trim_point(world) < len(KEYS):  # noqa: ASYNC110 - virtual time
            await asyncio.sleep(0.2)


async def configure(world: NodeWorld, *, partitions: int, logs: int) -> None:
    node = world.nodes["node-1"]
    provider = node.cache.logs.value.configuration
    wanted = ClusterConfiguration(
        1,
        ReplicationProperty.of_nodes(partitions),
        replace(provider, replication=ReplicationProperty.of_nodes(logs)),
    )
    await asyncio.sleep(2)  # all nodes have their roles
    await world.run("node-1", change_configuration(node.cache, node.client, wanted))


def status(world: NodeWorld, name: str) -> ProcessorStatus | None:
    return next(iter(world.nodes[name].partitions.statuses()), None)


def has_all_keys(world: NodeWorld, name: str) -> bool:
    found, store = status(world, name), world.nodes[name].partitions.stores().get(P0)
    if found is None or found.replay_status is not ReplayStatus.ACTIVE:
        return False
    if world.volume(name).stores["db/0"].is_damaged:
        return False
    return {entry.owner.key for entry in tables.all_state(store)} == KEYS


def leftovers(world: NodeWorld) -> list[str]:
    media = [world.volume(name) for name in world.nodes]
    paths = [path for volume in media for path in (*volume.files, *volume.stores)]
    return [path for path in paths if path.startswith(("db-", "pp-"))]


def is_receiving(world: NodeWorld, name: str) -> bool:
    found = status(world, name)
    return bool(found and found.transfer and found.transfer.received_bytes)


def test_a_node_that_has_trimmed_its_log_grows() -> None:
    """Goal: new replicas work without a repository, and leave no files. How: add two nodes."""

    async def scenario(world: NodeWorld) -> None:
        await start(world, 1)
        await write_keys(world)
        await trimmed(world)
        await start(world, 2, 3)
        await configure(world, partitions=3, logs=2)
        await until(lambda: all(has_all_keys(world, name) for name in world.nodes))
        await until(lambda: not leftovers(world))
        assert [status(world, name).transfer for name in world.nodes] == [None] * 3

    run(scenario)


@pytest.mark.medium
@pytest.mark.parametrize("victim", ["node-1", "node-2"])
def test_a_transfer_survives_the_death_of_either_side(victim: str, monkeypatch) -> None:
    """Goal: it begins again, and the source deletes its checkpoint. How: a kill midway."""
    monkeypatch.setattr("restate_node.roles.worker.snapshots.exports.IDLE_S_MAX", 2.0)

    async def scenario(world: NodeWorld) -> None:
        await start(world, 1)
        await write_keys(world)
        await trimmed(world)
        await start(world, 2)
        await configure(world, partitions=2, logs=1)
        await until(lambda: is_receiving(world, "node-2"))
        world.kill(victim)
        await start(world, int(victim[-1]))
        await until(lambda: has_all_keys(world, "node-2") and not leftovers(world))

    run(scenario)


def test_a_changed_piece_is_not_taken(monkeypatch) -> None:
    """Goal: the SHA-256 decides. How: the first piece changes after it was hashed."""
    next_piece = checkpoint_server._next_piece

    def changed(*arguments: Any) -> CheckpointPiece:
        monkeypatch.setattr(checkpoint_server, "_next_piece", next_piece)
        return CheckpointPiece(next_piece(*arguments).data[::-1])

    monkeypatch.setattr(checkpoint_server, "_next_piece", changed)

    async def scenario(world: NodeWorld) -> None:
        await start(world, 1)
        await write_keys(world)
        await trimmed(world)
        await start(world, 2)
        await configure(world, partitions=2, logs=1)
        await until(lambda: has_all_keys(world, "node-2"))

    with structlog.testing.capture_logs() as lines:
        run(scenario)
    [refused] = [line for line in lines if line["event"] == "store not received"]
    assert "SHA-256" in refused["reason"]


def test_without_peers_a_new_replica_is_parked_and_displaces_none() -> None:
    """Goal: the option holds, and the working replica stays. How: it is off on the new node."""

    async def scenario(world: NodeWorld) -> None:
        await start(world, 1)
        await write_keys(world)
        await trimmed(world)
        await start(world, 2, worker=replace(SOON, snapshots=SnapshotOptions(from_peers=False)))
        await configure(world, partitions=2, logs=1)
        await asyncio.sleep(10)
        problem = status(world, "node-2").problem
        assert "no snapshot repository is configured" in problem
        assert "worker.snapshots.from-peers" in problem and "start a node" not in problem
        assert has_all_keys(world, "node-1")

    run(scenario)


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize(("partitions", "is_trimmed"), [(2, True), (1, False)])
def test_a_cluster_trims_only_behind_enough_replicas(partitions: int, is_trimmed: bool) -> None:
    """Goal: trimming lowers no redundancy, and the node says why. How: logs have two copies."""

    async def scenario(world: NodeWorld) -> None:
        await start(world, 1, 2, 3, copies=2)
        await configure(world, partitions=partitions, logs=2)
        await asyncio.sleep(3)
        await write_keys(world)
        await asyncio.sleep(10)
        assert (await trim_point(world) >= len(KEYS)) is is_trimmed

    with structlog.testing.capture_logs() as lines:
        run(scenario)
    reasons = {line["reason"] for line in lines if line["event"].startswith("logs are not trimmed")}
    assert reasons == (set() if is_trimmed else {log_trimmer.FEWER_COPIES})


def test_a_log_server_that_missed_a_trim_deletes_the_segment() -> None:
    """Goal: no record stays forever. How: it is down while its segment is trimmed away."""

    async def scenario(world: NodeWorld) -> None:
        worker = WorkerOptions(trim_delay_interval_ms=8000, replica_replacement_delay_ms=5000)
        await start(world, 1, 2, 3, copies=2, worker=worker)
        await write_keys(world)
        chain = world.nodes["node-1"].cache.logs.value.chain(LogId(0))
        rows = world.volume("node-3").stores["log-store"].families["data"]
        first = rows.key_at(0)
        world.kill("node-3")
        bifrost = world.nodes["node-1"].parts.log.bifrost
        await world.run("node-1", bifrost.seal(LogId(0), chain.tail.index, {}))
        await write_keys(world)
        logs = world.nodes["node-1"].cache.logs
        await until(lambda: logs.value.chain(LogId(0)).segments[0].index > chain.tail.index)
        assert rows.get(first) is not None
        await start(world, 3, copies=2)
        await until(lambda: rows.get(first) is None)

    run(scenario)


@pytest.mark.medium
@pytest.mark.parametrize("is_running", [True, False])
def test_a_damaged_store_is_replaced_by_that_of_a_peer(is_running: bool) -> None:
    """Goal: no operator is needed. How: damage shows at a read, or when the store is opened."""

    async def scenario(world: NodeWorld) -> None:
        await start(world, 1, 2, 3, copies=3)
        await write_keys(world)
        await trimmed(world)
        world.volume("node-2").stores["db/0"].is_damaged = True
        if is_running:
            await write_keys(world)
        else:
            world.kill("node-2")
            await start(world, 2, copies=3)
        await until(lambda: has_all_keys(world, "node-2") and not leftovers(world))
        assert status(world, "node-2").problem is None

    run(scenario)


def test_a_query_that_meets_damage_is_sent_to_the_next_leader() -> None:
    """Goal: damage is reported as such, not as an internal error. How: a query finds it."""

    async def scenario(world: NodeWorld) -> None:
        await start(world, 1, 2, 3, copies=3)
        await write_keys(world)
        leader = next(filter(world.leads, world.nodes))
        node = world.nodes[leader]
        rows = PartitionRows(node.cache, node.parts.membership, node.fabric, MemoryBudget(2**20))
        await until(lambda: (status(world, leader).durable_lsn or 0) >= len(KEYS))
        world.volume(leader).stores["db/0"].is_damaged = True
        page = await world.run(leader, rows.page(ReadRows(P0, "state")))
        assert len(page.rows) == len(KEYS)
        await until(lambda: has_all_keys(world, leader))

    with structlog.testing.capture_logs() as lines:
        run(scenario)
    events = {line["event"] for line in lines}
    assert "partition store needs a rebuild" in events and "request failed" not in events


@pytest.mark.parametrize("is_trimmed", [False, True])
def test_the_only_replica_is_rebuilt_from_its_log_or_stays(is_trimmed: bool) -> None:
    """Goal: the only copy is never replaced by less. How: damage it before or after a trim."""

    async def scenario(world: NodeWorld) -> None:
        worker = SOON if is_trimmed else WorkerOptions(trim_delay_interval_ms=600_000)
        await start(world, 1, worker=worker)
        await write_keys(world)
        await (trimmed(world) if is_trimmed else asyncio.sleep(2))
        world.kill("node-1")
        damaged = world.volume("node-1").stores["db/0"]
        damaged.is_damaged = True
        await start(world, 1, worker=worker)
        await asyncio.sleep(10)
        assert (world.volume("node-1").stores["db/0"] is damaged) is is_trimmed
        assert has_all_keys(world, "node-1") is not is_trimmed
        assert ("out of reach" in (status(world, "node-1").problem or "")) is is_trimmed
        assert not leftovers(world)

    run(scenario)


def test_a_record_that_cannot_be_applied_is_named(monkeypatch) -> None:
    """Goal: an operator learns LSN and command. How: applying each state patch raises."""
    sound = applier.apply

    def broken(*arguments: Any) -> Any:
        if "StatePatch" in repr(arguments[3]):
            raise KeyError("planted")
        return sound(*arguments)

    async def scenario(world: NodeWorld) -> None:
        await start(world, 1)
        await until(lambda: world.leads("node-1") == 1)
        monkeypatch.setattr(applier, "apply", broken)
        lsn = await write_key(world, "k")
        await asyncio.sleep(5)
        expected = f"LSN {lsn}, PatchStateInTurn, cannot be applied (KeyError: 'planted')"
        assert status(world, "node-1").problem.startswith(expected)

    run(scenario)
