"""Operators' commands finish their job, and can be undone: whole nodes on simulated hosts."""

from __future__ import annotations

import asyncio
import itertools
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pytest

from restate_node.bifrost.log import SegmentRequest
from restate_node.protocol.partition.rows import tables
from restate_node.roles.admin.controller.configuration_change import change_configuration
from restate_node.roles.admin.controller.storage_states import plan_storage_states
from restate_node.roles.admin.state_patch import StatePatcher
from restate_node.roles.metadata_server.storage import DIRECTORY as METADATA_STORE
from restate_node.types.cluster.cluster_configuration import ClusterConfiguration
from restate_node.types.ids import LogId, PartitionId, PlainNodeId
from restate_node.types.log.chains import ReplicatedParams
from restate_node.types.log.offsets import Lsn
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.messages.grpc_status import GrpcError
from restate_node.types.messages.metadata import VoterChangeStatus
from restate_node.types.nodes import StorageState
from restate_node.types.options.choices import DurabilityMode
from restate_node.types.options.log_server import LogServerOptions
from restate_node.types.options.metadata_client import MetadataClientOptions
from restate_node.types.options.worker import WorkerOptions
from restate_node.wire.pb.operator_pb2 import (
    GetRepairRequest,
    RetireNodeRequest,
    RetireNodeResponse,
    StartRepairRequest,
)
from tests.node.node_world import NodeWorld, run
from tests.node.test_older_copies import edit_first_node, votes
from tests.waiting import until

LOG = LogId(0)
NEVER_TRIMS = WorkerOptions(durability_mode=DurabilityMode.NONE)
PEERS = MetadataClientOptions(addresses=("http://node-1:5122/", "http://node-2:5122/"))
NEXT_KEY = itertools.count()


async def start(world: NodeWorld, *numbers: int, copies: int = 1, **options: Any) -> None:
    names = [f"node-{number}" for number in numbers]
    replication = ReplicationProperty.of_nodes(copies)
    options = {"worker": NEVER_TRIMS, "default_num_partitions": 1, **options}
    for number, name in zip(numbers, names, strict=True):
        world.start(name, force_node_id=number, default_replication=replication, **options)
    await world.ready(*names)
    await until(lambda: all(votes(world, name) for name in names))
    await asyncio.sleep(2)  # all nodes know each other


async def write(world: NodeWorld, name: str, count: int = 5) -> set[str]:
    """Returns the keys that were confirmed."""
    node, confirmed = world.nodes[name], set[str]()
    patcher = StatePatcher(node.cache, node.parts.membership, node.fabric)
    async with asyncio.timeout(60):
        while len(confirmed) < count:
            key = f"k{next(NEXT_KEY)}"
            try:
                await world.run(name, patcher.patch("S", key, {"v": b"1"}, None))
                confirmed.add(key)
            except Exception:
                await asyncio.sleep(0.2)
    return confirmed


def has(world: NodeWorld, name: str, keys: set[str]) -> bool:
    store = world.nodes[name].partitions.stores().get(PartitionId(0))
    return store is not None and keys <= {entry.owner.key for entry in tables.all_state(store)}


async def configure(
    world: NodeWorld, name: str, *, logs: int, partitions: int, force: bool = False
) -> None:
    node = world.nodes[name]
    provider = node.cache.logs.value.configuration
    wanted = ClusterConfiguration(
        1,
        ReplicationProperty.of_nodes(partitions),
        replace(provider, replication=ReplicationProperty.of_nodes(logs)),
    )
    states = node.parts.membership.states
    change = change_configuration(node.cache, node.client, wanted, force=force, states=states)
    await world.run(name, change)


def segments(world: NodeWorld, name: str) -> list[ReplicatedParams]:
    return [one.params for one in world.nodes[name].cache.logs.value.chains[LOG].replicated]


async def read_log(world: NodeWorld, name: str) -> dict[int, object]:
    """The first LSN of each delivery, from LSN 1 to the tail."""

    async def read() -> dict[int, object]:
        bifrost, found = world.nodes[name].parts.log.bifrost, dict[int, object]()
        tail, reader = (await bifrost.find_tail(LOG)).tail.lsn, bifrost.reader(LOG, Lsn(1))
        while reader.position < tail:
            found |= {one.first: one for one in await reader.next(1 << 20)}
        return found

    return await asyncio.wait_for(world.run(name, read()), 20)


async def ask(world: NodeWorld, at: str, node: int, dry_run: bool = False) -> RetireNodeResponse:
    request = RetireNodeRequest(node=node, dry_run=dry_run)
    return await world.run(at, world.nodes[at].parts.admin.retirements.retire_node(request))


async def retire(world: NodeWorld, node: int, *admins: str) -> None:
    """Each call goes to another admin node, as after an interruption."""
    async with asyncio.timeout(60):
        for at in itertools.cycle(admins):
            with suppress(GrpcError):
                answer = await ask(world, at, node)
                assert not answer.HasField("refusal"), answer.refusal
                if not answer.steps:
                    return
            await asyncio.sleep(0.3)


async def kill_during_writes(world: NodeWorld, victim: str, at: str) -> asyncio.Task[set[str]]:
    writing = asyncio.ensure_future(write(world, at, 30))
    await asyncio.sleep(0.02)
    world.kill(victim)
    await asyncio.sleep(8)
    return writing


# ---------------------------------------------------------------- replication


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("lowered", [1, 2])
def test_a_replication_above_the_living_nodes_is_refused_and_can_be_undone(lowered: int) -> None:
    """Goal: no accepted command stops the log for good. How: force it, go down and up again."""

    async def scenario(world: NodeWorld) -> None:
        worker = replace(NEVER_TRIMS, replica_replacement_delay_ms=5000)
        await start(world, 1, 2, 3, copies=2, worker=worker)
        keys = await write(world, "node-1")
        world.kill("node-3")
        await asyncio.sleep(8)
        for logs, partitions in ((3, 2), (2, 3)):
            with pytest.raises(GrpcError, match=r"while \[N3\] cannot be reached"):
                await configure(world, "node-1", logs=logs, partitions=partitions)
        await configure(world, "node-1", logs=3, partitions=2, force=True)
        await asyncio.sleep(8)
        keys |= await write(world, "node-1")  # the open segment stays
        await world.run("node-1", world.nodes["node-1"].parts.log.bifrost.seal(LOG, None, {}))
        writing = asyncio.ensure_future(write(world, "node-1"))
        await asyncio.sleep(5)
        assert not writing.done()
        await configure(world, "node-1", logs=lowered, partitions=2)
        keys |= await writing
        await asyncio.sleep(5)
        await configure(world, "node-1", logs=2, partitions=2)
        await until(lambda: {s.replication.copies for s in segments(world, "node-1")} == {2})
        keys |= await write(world, "node-2")
        await until(lambda: has(world, "node-1", keys) and has(world, "node-2", keys))

    run(scenario)


def test_a_log_does_not_move_to_a_nodeset_that_needs_a_dead_node() -> None:
    """Goal: read-only beside a dead node is refused, and harmless if forced. How: do both."""

    async def scenario(world: NodeWorld) -> None:
        await start(world, 1, 2, 3, copies=2)
        world.kill("node-3")
        await asyncio.sleep(8)
        await write(world, "node-2")
        cache = world.nodes["node-2"].cache
        change = (cache.nodes.value, cache.logs.value, [1], StorageState.READ_ONLY)
        assert plan_storage_states(*change).refusal is None
        assert "while [N3] cannot be reached" in plan_storage_states(*change, dead=[3]).refusal
        for state in (StorageState.READ_ONLY, StorageState.READ_WRITE):
            await edit_first_node(world, "node-2", storage_state=state)
            await asyncio.sleep(8)
            await write(world, "node-2")

    run(scenario)


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("victim", [1, 2, 3])
def test_three_copies_on_three_nodes_continue_with_two(victim: int) -> None:
    """Goal: no confirmed record is lost, and all get their third copy back. How: lose each node
    during writes, lower, raise after its return, and read the log from it alone.
    """
    name, at = f"node-{victim}", f"node-{victim % 3 + 1}"

    async def scenario(world: NodeWorld) -> None:
        await start(world, 1, 2, 3, copies=3)
        keys = await write(world, at)
        writing = await kill_during_writes(world, name, at)
        assert not writing.done()
        await configure(world, at, logs=2, partitions=3)
        keys |= await writing
        await asyncio.sleep(3)
        await start(world, victim, copies=3)
        await configure(world, at, logs=3, partitions=3)
        await until(lambda: {s.replication.copies for s in segments(world, name)} == {3})
        await until(lambda: all(has(world, one, keys) for one in world.nodes))
        await asyncio.sleep(1)
        for other in set(world.nodes) - {name}:
            world.kill(other)
        assert await read_log(world, name)

    run(scenario, victim)


@pytest.mark.parametrize("trim_point", [0, 4])
def test_old_records_get_their_copies(trim_point: int) -> None:
    """Goal: after a raise, the log survives its first node. How: read it without that node."""

    async def scenario(world: NodeWorld) -> None:
        await start(world, 1)
        await write(world, "node-1", 10)
        bifrost = world.nodes["node-1"].parts.log.bifrost
        await world.run("node-1", bifrost.trim(LOG, Lsn(trim_point)))
        await start(world, 2, 3)
        assert min(await read_log(world, "node-2")) == 1
        await configure(world, "node-1", logs=2, partitions=2)
        await until(lambda: {s.replication.copies for s in segments(world, "node-2")} == {2})
        world.kill("node-1")
        await write(world, "node-2")
        for name in world.nodes:
            first = (await read_log(world, name))[1]
            assert getattr(first, "last", 0) == trim_point

    run(scenario)


# ---------------------------------------------------------------- retirement


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("copies", [1, 2])
def test_the_first_node_retires_during_writes(copies: int) -> None:
    """Goal: nothing needs the node afterwards. How: grow, retire, read log and partition."""

    async def scenario(world: NodeWorld) -> None:
        await start(world, 1)
        keys = await write(world, "node-1")
        await start(world, 2, 3)
        await configure(world, "node-1", logs=copies, partitions=copies)
        writing = asyncio.ensure_future(write(world, "node-2", 100))
        await retire(world, 1, "node-2", "node-3")
        keys |= await writing
        await until(lambda: "node-1" in world.causes)
        world.kill("node-1")
        keys |= await write(world, "node-3")
        await until(lambda: sum(has(world, name, keys) for name in world.nodes) == copies)
        assert all(set(params.nodeset) <= {2, 3} for params in segments(world, "node-2"))
        assert not hasattr((await read_log(world, "node-3"))[1], "last"), "nothing was trimmed"
        assert set(world.nodes["node-2"].metadata_server.status().voters) == {2, 3}

    run(scenario, copies)


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("nodeset_size", [2, 3])
def test_a_node_that_is_gone_retires(nodeset_size: int) -> None:
    """Goal: its segments end and move without it. How: also one that cannot end while the node
    is only silent.
    """

    async def scenario(world: NodeWorld) -> None:
        await start(world, 1, 2, 3, copies=2)
        keys = await write(world, "node-1")
        (leader,) = (name for name in world.nodes if world.leads(name))
        victim, at = int(leader[-1]), f"node-{int(leader[-1]) % 3 + 1}"
        bifrost = world.nodes[leader].parts.log.bifrost
        world.nodes[leader].parts.log.reconfigurer.leave(LOG)
        nodeset = tuple(PlainNodeId((victim + n - 1) % 3 + 1) for n in range(nodeset_size))
        index = world.nodes[leader].cache.logs.value.chains[LOG].tail.index
        await world.run(leader, bifrost.reconfigure(LOG, index, SegmentRequest(nodeset=nodeset)))
        writing = await kill_during_writes(world, leader, at)
        await retire(world, victim, at)
        keys |= await writing
        await until(lambda: all(has(world, name, keys) for name in world.nodes))
        assert all(victim not in params.nodeset for params in segments(world, at))
        assert await read_log(world, at)

    run(scenario)


def test_a_refusal_and_a_dry_run_change_nothing() -> None:
    """Goal: both only look. How: compare the version of the nodes configuration."""

    async def scenario(world: NodeWorld) -> None:
        await start(world, 1, 2, 3, copies=2)
        await write(world, "node-1")
        nodes = world.nodes["node-1"].cache.nodes
        version = nodes.value.version
        plan = await ask(world, "node-1", 2, dry_run=True)
        assert (plan.steps[0].name, plan.steps[-1].name) == ("drain", "removal")
        assert "the cluster stops while one of the remaining" in plan.warnings[0]
        world.kill("node-3")
        await asyncio.sleep(8)
        assert "too few living log servers" in (await ask(world, "node-1", 2)).refusal
        assert nodes.value.version == version

    run(scenario)


# ---------------------------------------------------------------- the vote


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("loss", ["wiped", "rolled back", "only metadata rolled back"])
def test_a_repair_restores_the_vote(loss: str) -> None:
    """Goal: afterwards any one node may fail again. How: repair, restart, kill another one."""

    async def scenario(world: NodeWorld) -> None:
        await start(world, 1, 2, 3, copies=2)
        volume = world.volume("node-3")
        world.kill("node-3")
        copy = volume.copy()
        await start(world, 3)
        keys = await write(world, "node-1")
        world.kill("node-3")
        if loss == "wiped":
            volume.wipe()
        else:
            volume.restore(copy, *([METADATA_STORE] if loss.startswith("only") else []))
        repairable = LogServerOptions(repair_after_data_loss=True)
        world.start("node-3", log_server=repairable, metadata_client=PEERS)
        await world.ready("node-3")
        await asyncio.sleep(2)
        assert not votes(world, "node-3")
        repairs = world.nodes["node-3"].parts.log_server.repairs
        for dry_run in (True, False):
            request = StartRepairRequest(node=3, dry_run=dry_run)
            progress = await world.run("node-3", repairs.start_repair(request))
            while progress.phase not in ("done", "refused"):
                await asyncio.sleep(0.1)
                progress = await world.run("node-3", repairs.get_repair(GetRepairRequest(node=3)))
            assert (progress.phase, progress.vote_restored) == ("done", True), progress
            assert not (dry_run and votes(world, "node-3"))
        assert progress.storage_state == StorageState.READ_WRITE.value
        aside = [path for path in volume.stores if path.startswith(f"{METADATA_STORE}-older")]
        assert len(aside) == (loss != "wiped")
        world.kill("node-3")
        await start(world, 3)
        world.kill("node-2")
        keys |= await write(world, "node-1")
        await until(lambda: has(world, "node-3", keys))

    run(scenario)


def test_an_older_metadata_store_stays_without_a_majority() -> None:
    """Goal: it is not replaced while it may be all that is left. How: one peer is down."""

    async def scenario(world: NodeWorld) -> None:
        await start(world, 1, 2, 3)
        world.kill("node-3")
        copy = world.volume("node-3").copy()
        await start(world, 3)
        world.kill("node-3")
        world.volume("node-3").restore(copy, METADATA_STORE)
        world.start("node-3")
        await world.ready("node-3")
        world.kill("node-2")
        server = world.nodes["node-3"].metadata_server
        reply = await world.run("node-3", server.join_now())
        assert reply.verdict is VoterChangeStatus.TRY_LATER and server.is_older_copy
        await start(world, 2)
        assert (await world.run("node-3", server.join_now())).verdict is VoterChangeStatus.DONE
        await until(lambda: votes(world, "node-3"))

    run(scenario)
