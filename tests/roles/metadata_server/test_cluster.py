"""Metadata servers together, over a simulated network and disks."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.cluster.metadata.client import MetadataUnavailable, NotProvisioned
from restate_node.protocol.raft.ready import RemoveVoter
from restate_node.roles.metadata_server.metadata_store import LOG_BYTES_MAX, ReplicaUnavailable
from restate_node.roles.metadata_server.reconciler import VoterReconciler
from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.runtime.simulated.loop import SimLoop, simulate
from restate_node.types.cluster.metadata_kv import DoesNotExist, MatchesVersion
from restate_node.types.execution.schema import Schema
from restate_node.types.ids import Version
from restate_node.types.messages.metadata import (
    MetadataServerPhase,
    RemoveFromMetadataCluster,
    VoterChangeStatus,
)
from restate_node.types.nodes import MetadataServerState
from restate_node.types.options.metadata_server import MetadataServerOptions
from restate_node.wire.metadata_keys import SCHEMA_KEY
from restate_node.wire.schema import encode_schema
from tests.roles.metadata_server.metadata_world import World, address, value
from tests.waiting import until
from tests.worlds import simulated

HOSTS = ("n1", "n2", "n3")


@simulated()
async def test_provision_and_join_make_three_members(loop: SimLoop) -> None:
    """Goal: the way from nothing to three voters. How: found on one, let two join; the group,
    the nodes configuration and the caches must agree, and a write must be readable everywhere.
    """
    world = World(loop)
    await world.found(HOSTS)
    n1, n3 = world.machines["n1"], world.machines["n3"]
    await world.run(n1, n1.client.put("key", value(1, "one"), DoesNotExist()))
    assert await world.run(n3, n3.client.get("key")) == value(1, "one")
    assert await world.run(n3, n3.client.get_version("key")) == 1
    await until(lambda: n3.cache.nodes.value.version == n1.cache.nodes.value.version)
    states = {node.metadata_server_state for node in n3.cache.nodes.value.all_nodes()}
    assert states == {MetadataServerState.MEMBER}
    assert n1.server is not None
    assert set(n1.server.status().voters) == {1, 2, 3}


@pytest.mark.parametrize("seed", range(5))
@simulated()
async def test_two_orders_provision_once(loop: SimLoop, seed: int) -> None:
    """Goal: a server founds one cluster. How: two orders with different fingerprints at once;
    exactly one founds the cluster, and its fingerprint holds, also after a restart.
    """
    world = World(loop)
    n1 = await world.boot("n1")
    results = await asyncio.gather(world.provision(n1, 1), world.provision(n1, 2))
    assert sorted(results) == [False, True]
    winner = 1 if results[0] else 2
    assert n1.cache.fingerprint == winner
    world.kill("n1")
    n1 = await world.boot("n1")
    assert n1.cache.fingerprint == winner
    assert not await world.provision(n1, 3)


@simulated()
async def test_before_provisioning_everybody_says_so_quickly(loop: SimLoop) -> None:
    """Goal: the error that operators see first. How: read from a server that waits; the error
    comes at once, names the address, and has the text that tools know.
    """
    world = World(loop)
    n1 = await world.boot("n1")
    assert n1.phase is MetadataServerPhase.AWAITING_PROVISIONING
    started = loop.time()
    with pytest.raises(NotProvisioned) as raised:
        await world.run(n1, n1.client.get("key"))
    assert loop.time() - started < 0.5
    assert "Metadata store has not been provisioned yet" in str(raised.value)
    assert address("n1") in str(raised.value)


@simulated()
async def test_a_blank_disk_of_a_provisioned_node_founds_nothing(loop: SimLoop) -> None:
    """Goal: a lost disk must not found a second cluster. How: start blank with the node's word
    that it had a cluster; it is a standby and refuses to found.
    """
    world = World(loop)
    n1 = await world.boot("n1", knows_cluster=True)
    assert n1.phase is MetadataServerPhase.STANDBY
    assert not await world.provision(n1)


@pytest.mark.parametrize("death", list(CrashKind))
@pytest.mark.parametrize("seed", range(8))
@simulated()
async def test_all_restart_from_disk(loop: SimLoop, death: CrashKind, seed: int) -> None:
    """Goal: acknowledged writes survive a crash of all voters. How: kill all three at once.
    After the restart they find each other from their disks alone, elect a leader, and serve the
    value."""
    world = World(loop)
    await world.found(HOSTS)
    n2 = world.machines["n2"]
    await world.run(n2, n2.client.put("key", value(1, "kept"), DoesNotExist()))
    for host in HOSTS:
        world.kill(host, death)
    for host in HOSTS:
        await world.boot(host, (host,))
    n2 = world.machines["n2"]
    began_s = loop.time()
    await until(lambda: world.leader() is not None)
    assert loop.time() - began_s < 0.6, "they do not wait for the election timeout of 1 s"
    assert await world.run(n2, n2.client.get("key")) == value(1, "kept")


@simulated(2)
async def test_without_a_majority_everything_fails_with_a_reason_and_recovers(
    loop: SimLoop,
) -> None:
    """Goal: no majority, no answer, within a bounded time. How: kill two of three; writes and
    reads fail with each server's reason; restart one; both work again.
    """
    world = World(loop)
    await world.found(HOSTS)
    leader = world.leader()
    assert leader is not None
    followers = [host for host in HOSTS if host != leader.host]
    for host in followers:
        world.kill(host)
    for work in (
        lambda: leader.client.put("key", value(1), DoesNotExist()),
        lambda: leader.client.get("key"),
    ):
        started = loop.time()
        with pytest.raises(MetadataUnavailable) as raised:
            await world.run(leader, work())
        assert loop.time() - started < 6.0
        for host in HOSTS:
            assert address(host) in str(raised.value)
    await world.restart(followers[0], (leader.host,))
    await until(lambda: world.leader() is not None)
    await world.run(leader, leader.client.put("other", value(1), DoesNotExist()))
    assert await world.run(leader, leader.client.get("other")) == value(1)


@simulated(4)
async def test_remove_and_add_again(loop: SimLoop) -> None:
    """Goal: membership by order. How: remove a follower, see it as a standby that stays one;
    order it to join again; remove an unknown node; each verdict is the documented one.
    """
    world = World(loop)
    await world.found(HOSTS)
    leader = world.leader()
    assert leader is not None and leader.server is not None
    host = next(name for name in HOSTS if name != leader.host)
    other = world.machines[host]
    assert other.server is not None and other.cache.me is not None
    order = RemoveFromMetadataCluster(other.cache.me.id)
    reply = await world.run(leader, leader.server.remove(order))
    assert reply.verdict is VoterChangeStatus.DONE
    await until(lambda: other.phase is MetadataServerPhase.STANDBY)
    await asyncio.sleep(5)
    assert other.phase is MetadataServerPhase.STANDBY
    assert _state(leader, host) is MetadataServerState.STANDBY
    again = await world.run(leader, leader.server.remove(order))
    assert again.verdict is VoterChangeStatus.NOT_A_VOTER
    assert again.reason == f"node 'N{other.cache.me.id}' is not a member"
    joined = await world.run(other, other.server.join_now())
    assert joined.verdict is VoterChangeStatus.DONE
    await until(lambda: world.is_settled_member(host))
    twice = await world.run(other, other.server.join_now())
    assert twice.verdict is VoterChangeStatus.ALREADY_VOTER


@simulated(5)
async def test_the_leader_removes_itself_and_the_last_member_stays(loop: SimLoop) -> None:
    """Goal: the two special removals. How: of two voters remove the leader; the other one
    leads; it refuses to be removed.
    """
    world = World(loop)
    await world.found(HOSTS[:2])
    leader = world.leader()
    assert leader is not None and leader.server is not None and leader.cache.me is not None
    other = next(one for one in world.machines.values() if one is not leader)
    order = RemoveFromMetadataCluster(leader.cache.me.id)
    await world.run(leader, leader.server.remove(order))
    await until(lambda: other.leads and len(other.server.status().voters) == 1)
    assert other.server is not None and other.cache.me is not None
    last = RemoveFromMetadataCluster(other.cache.me.id)
    reply = await world.run(other, other.server.remove(last))
    assert reply.verdict is VoterChangeStatus.REFUSED
    assert reply.reason == "cannot remove the only member"
    await until(lambda: _state(other, leader.host) is MetadataServerState.STANDBY)
    assert await world.run(leader, leader.client.get("nodes_config")) is not None


@simulated(6)
async def test_a_member_that_was_removed_while_it_was_down_retires(loop: SimLoop) -> None:
    """Goal: it must not campaign against those who stayed. How: remove a dead voter, restart
    it; it learns from the nodes configuration that it is a standby and can be added again.
    """
    world = World(loop)
    await world.found(HOSTS)
    leader = world.leader()
    assert leader is not None and leader.server is not None
    host = next(name for name in HOSTS if name != leader.host)
    gone = world.machines[host].cache.me
    assert gone is not None
    world.kill(host)
    await world.run(leader, leader.server.remove(RemoveFromMetadataCluster(gone.id)))
    await until(lambda: _state(leader, host) is MetadataServerState.STANDBY)
    back = await world.restart(host, (leader.host,))
    await until(lambda: back.cache.me is not None)
    await until(lambda: back.phase is MetadataServerPhase.STANDBY)
    term = leader.server.status().term
    await asyncio.sleep(5)
    assert back.phase is MetadataServerPhase.STANDBY
    assert leader.leads and leader.server.status().term == term
    assert back.server is not None
    await world.run(back, back.server.join_now())
    await until(lambda: world.is_settled_member(host))


@simulated(7)
async def test_a_lost_disk_is_not_taken_for_the_member(loop: SimLoop) -> None:
    """Goal: a voter that lost its votes is ignored. How: wipe a voter's disk. It is refused
    with the documented message until it is removed. Then it can be added as a new voter.
    """
    world = World(loop)
    await world.found(HOSTS)
    leader = world.leader()
    assert leader is not None and leader.server is not None
    host = next(name for name in HOSTS if name != leader.host)
    gone = world.machines[host].cache.me
    assert gone is not None
    world.kill(host)
    world.volume(host).wipe()
    back = await world.restart(host, (leader.host,))
    await until(lambda: back.server is not None and back.server.replica is not None)
    assert back.server is not None
    refused = await world.run(back, VoterReconciler(back.server).join(automatic=True))
    assert refused.verdict is VoterChangeStatus.FORBIDDEN
    assert "has registered before with a different storage id" in refused.reason
    await asyncio.sleep(3)
    assert back.phase is MetadataServerPhase.STANDBY
    await world.run(leader, leader.server.remove(RemoveFromMetadataCluster(gone.id)))
    await until(lambda: _state(leader, host) is MetadataServerState.STANDBY)
    joined = await world.run(back, back.server.join_now())
    assert joined.verdict is VoterChangeStatus.DONE
    await until(lambda: world.is_settled_member(host))


def test_large_entries_do_not_pile_up() -> None:
    """Goal: the log of each replica is bounded in bytes, too. How: one value of 1 MB is replaced
    30 times, as registrations replace the schema.
    """

    async def main(loop: SimLoop) -> None:
        world = World(loop)
        await world.found(HOSTS)
        leader, text = world.leader(), "x" * 1_000_000
        assert leader is not None
        for version in range(1, 31):
            expected = MatchesVersion(Version(version - 1)) if version > 1 else DoesNotExist()
            await world.run(leader, leader.client.put("schema", value(version, text), expected))
        for server in (world.machines[host].server for host in HOSTS):
            assert server is not None and server.replica is not None
            await until(lambda kv=server.replica.kv: kv.get("schema") == value(30, text))
            await until(lambda one=server: entries(one) * len(text) <= LOG_BYTES_MAX)

    def entries(server) -> int:
        return server.status().last_index - server.status().first_index

    simulate(9, main)


@pytest.mark.medium
@simulated(2)
async def test_the_last_of_several_large_schemas_reaches_each_cache(loop: SimLoop) -> None:
    """Goal: an install in steps ends with the newest value. How: five writes, and a restart."""
    world = World(loop)
    await world.found(HOSTS)
    n1 = world.machines["n1"]
    for version in range(1, 6):
        blob = encode_schema(Schema(Version(version), subscriptions=("x" * 500_000,)))
        await world.run(n1, n1.client.update(SCHEMA_KEY, lambda _, new=blob: new))
    world.kill("n3")
    await world.restart("n3", ("n1",))
    for machine in world.machines.values():
        await until(lambda one=machine: one.cache.schema.value.origin == blob)


@pytest.mark.medium
@simulated()
async def test_a_snapshot_arrives_while_a_follower_wants_to_trim(loop: SimLoop) -> None:
    """Goal: a follower does not trim a log that a snapshot of the leader has replaced. How: its
    disk is slow, and the leader trims often.
    """
    world = World(loop, MetadataServerOptions(log_trim_threshold=2))
    await world.found(HOSTS)
    leader = world.leader()
    assert leader is not None
    follower = world.machines[next(name for name in HOSTS if name != leader.host)].server
    assert follower is not None and follower.replica is not None
    replica, persist = follower.replica, follower.replica._storage.persist

    async def slowly(ready) -> None:
        await asyncio.sleep(0.6)
        await persist(ready)

    replica._storage.persist = slowly
    for number in range(400):
        put = leader.client.put(f"key{number}", value(1, "x"), DoesNotExist())
        await world.run(leader, put)
    await until(lambda: replica.kv.get("key399") is not None)


@simulated(8)
async def test_a_follower_far_behind_gets_a_snapshot(loop: SimLoop) -> None:
    """Goal: compaction and the image for those behind it. How: a threshold of 20 entries, one
    follower down for 100 writes of 100 KB; after its restart it holds all, without the old entries.
    """
    world = World(loop, MetadataServerOptions(log_trim_threshold=20))
    await world.found(HOSTS)
    leader = world.leader()
    assert leader is not None and leader.server is not None
    host = next(name for name in HOSTS if name != leader.host)
    world.kill(host)
    text = "x" * 100_000
    for number in range(100):
        put = leader.client.put(f"key{number}", value(1, text), DoesNotExist())
        await world.run(leader, put)
    status = leader.server.status()
    assert status.snapshot_index > 80 and status.first_index > 60
    assert status.snapshot_bytes > 1 << 20, "the image must need several fragments"
    back = await world.restart(host, (leader.host,))
    assert back.server is not None
    replica = back.server.replica
    assert replica is not None
    await until(lambda: replica.kv.get("key99") is not None)
    assert all(replica.kv.get(f"key{number}") == value(1, text) for number in range(100))
    world.kill(host)
    again = await world.boot(host, (leader.host,))
    assert again.server is not None and again.server.replica is not None
    assert again.server.replica.kv.get("key0") == value(1, text), "it is in the image"


@simulated(12)
async def test_a_value_larger_than_an_envelope_reaches_all(loop: SimLoop) -> None:
    """Goal: entries travel in fragments, too. How: 5 MB, read by each replica itself."""
    world = World(loop)
    await world.found(HOSTS)
    n1 = world.machines["n1"]
    large = value(1, "x" * 5_000_000)
    await world.run(n1, n1.client.put("key", large, DoesNotExist()))

    def has_it(host: str) -> bool:
        server = world.machines[host].server
        assert server is not None and server.replica is not None
        return server.replica.kv.get("key") == large

    await until(lambda: all(has_it(host) for host in HOSTS))


@simulated(9)
async def test_an_orderly_stop_hands_the_leadership_over(loop: SimLoop) -> None:
    """Goal: a rolling restart costs no election timeout. How: hand over, then kill; another
    voter leads at once.
    """
    world = World(loop)
    await world.found(HOSTS)
    leader = world.leader()
    assert leader is not None and leader.server is not None
    started = loop.time()
    await world.run(leader, leader.server.hand_over())
    assert loop.time() - started < 0.5
    world.kill(leader.host)
    successor = world.leader()
    assert successor is not None and successor is not leader
    await world.run(successor, successor.client.put("key", value(1), DoesNotExist()))


@simulated()
async def test_an_idle_lone_member_writes_nothing(loop: SimLoop) -> None:
    """Goal: no fsync without a reason. How: count the batches written in ten idle seconds."""
    world = World(loop)
    await world.found(HOSTS[:1])
    await asyncio.sleep(1)
    image = world.volume("n1").stores["replicated-metadata-server"]
    written = image.written
    await asyncio.sleep(10)
    assert image.written == written


@simulated(10)
async def test_updates_of_rivals_all_count(loop: SimLoop) -> None:
    """Goal: read, edit, write loses no edit. How: clients on three nodes increment one number,
    20 times each, at once.
    """
    world = World(loop)
    await world.found(HOSTS)

    def increment(stored: bytes | None) -> bytes:
        version = 0 if stored is None else int(stored.split(b":")[1].split(b",")[0])
        return value(version + 1).data

    async def many(host: str) -> None:
        for _ in range(20):
            await world.machines[host].client.update("n", increment, timeout_s=60)

    await asyncio.gather(*(world.run(world.machines[host], many(host)) for host in HOSTS))
    n1 = world.machines["n1"]
    assert await world.run(n1, n1.client.get("n")) == value(60)
    await world.run(n1, n1.client.delete("n", MatchesVersion(Version(60))))
    assert await world.run(n1, n1.client.get("n")) is None


def _state(machine: object, host: str) -> MetadataServerState | None:
    server = machine.server  # type: ignore[attr-defined]
    node = server.stored_nodes().by_name(host)
    return None if node is None else node.metadata_server_state


@simulated(11)
async def test_foreign_storage_is_refused(loop: SimLoop) -> None:
    """Goal: a copied data directory must not vote twice. How: start n2 on the disk of n1; the
    node is asked to stop, with the reason.
    """
    world = World(loop)
    await world.found(HOSTS)
    world.kill("n1")
    world.kill("n2")
    world.swap_disk("n2", "n1")
    n2 = await world.boot("n2")
    cause = await world.run(n2, n2.tasks.shutdown_requested())
    assert "belongs to N1, this is N2" in cause.reason


@simulated()
async def test_a_replay_installs_only_the_last_value(loop: SimLoop) -> None:
    """Goal: a start does not decode each version that the log has. How: write fifty, restart,
    and count the changes of the cache.
    """
    world = World(loop)
    await world.found(("n1",))
    for _ in range(50):
        await world.join("n1")
    version = world.machines["n1"].cache.nodes.value.version
    world.kill("n1")
    nodes = (await world.boot("n1")).cache.nodes
    await until(lambda: nodes.value.version == version)
    assert version > 50 and nodes.revision <= 2


@simulated(5)
async def test_a_leader_crashes_while_it_removes_itself(loop: SimLoop) -> None:
    """Goal: two voters elect a leader again. How: only the leader has stored its own removal."""
    world = World(loop)
    await world.found(HOSTS[:2])
    leader = world.leader()
    other = next(host for host in HOSTS[:2] if host != leader.host)
    world.kill(other)
    with pytest.raises(ReplicaUnavailable):
        change = RemoveVoter(leader.cache.me.id)
        await world.run(leader, leader.server.replica.change_voters(change))
    world.kill(leader.host)
    await world.restart(leader.host, (other,))
    back = await world.restart(other, (leader.host,))
    await until(lambda: back.leads)
