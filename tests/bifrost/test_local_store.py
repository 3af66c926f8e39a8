"""A loglet whose only log server is on the node of its sequencer."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from restate_node.bifrost.loglet import AppendResult, Loglet
from restate_node.fabric.fabric import Fabric
from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.runtime.simulated.volume import DiskFaults
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.messages.log import AppendStatus, Status, Store
from restate_node.types.nodes import StorageState
from tests.bifrost.log_world import World, appended, batch, node_id, refusal, tell
from tests.bifrost.test_replicated_faults import read, with_retries_sealed

ALONE = {"replication": ReplicationProperty.of_nodes(1), "nodeset": (node_id(1),)}


def own_loglet(world: World) -> Loglet:
    return world.hosts[1].loglet(replace(world.params(), **ALONE))


@pytest.mark.parametrize("death", list(CrashKind))
def test_what_it_confirms_survives(death: CrashKind, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: the short way is as durable as the long one. How: end the host after an answer."""
    sent, submit = [], Fabric.submit

    def note(fabric: Fabric, target, request, on_reply, **named) -> None:
        sent.append(type(request))
        submit(fabric, target, request, on_reply, **named)

    async def story(world: World) -> None:
        sent.clear()
        params = replace(world.params(), **ALONE)
        for text in "abc":
            result = await world.hosts[1].run(appended(own_loglet(world), batch(text)))
            assert result.status is AppendStatus.OK
        assert Store not in sent
        world.kill(1, death)
        host = await world.restart(1)
        assert (await host.run(with_retries_sealed(host.loglet(params)))).offset == 4
        assert await host.run(read(host.loglet(params), 1, 4)) == ["a", "b", "c"]

    monkeypatch.setattr(Fabric, "submit", note)
    tell(story)


def test_groups_keep_their_order_while_the_disk_is_full() -> None:
    """Goal: refused groups are sent again. How: appends before and after the writer's pause."""

    async def story(world: World) -> None:
        host, volume, loglet = world.hosts[1], world.volume(node_id(1)), own_loglet(world)
        volume.capacity_bytes, appends = 0, []
        for text in "abcdef":
            appends.append(host.spawn(appended(loglet, batch(text))))
            await asyncio.sleep(1)
        assert not any(one.done() for one in appends)
        volume.capacity_bytes = None
        assert [one.first_offset for one in await asyncio.gather(*appends)] == [1, 2, 3, 4, 5, 6]
        assert await host.run(read(loglet, 1, 7)) == list("abcdef")

    tell(story)


def test_a_failed_disk_confirms_nothing() -> None:
    """Goal: no answer is given without a sync. How: each sync fails."""

    async def story(world: World) -> None:
        world.volume(node_id(1)).faults = DiskFaults(sync_error_probability=1.0)
        ended = world.hosts[1].spawn(appended(own_loglet(world), batch("a")))
        await asyncio.sleep(5)
        assert not ended.done() or ended.result().status is not AppendStatus.OK

    tell(story)


def test_a_seal_by_another_node_ends_it() -> None:
    """Goal: the short way does not pass a seal. How: the sequencer has not heard of it."""

    async def story(world: World) -> None:
        host, other, loglet = world.hosts[1], world.hosts[2], own_loglet(world)
        assert (await host.run(appended(loglet, batch("a")))).status is AppendStatus.OK
        await other.run(with_retries_sealed(other.loglet(replace(world.params(), **ALONE))))
        assert (await host.run(appended(loglet, batch("b")))).status is AppendStatus.SEALED

    tell(story)


def test_a_removed_log_server_gets_no_group() -> None:
    """Goal: the log moves to another nodeset. How: the only log server counts as gone."""

    async def story(world: World) -> None:
        host, loglet, node = world.hosts[1], own_loglet(world), world.nodes.node(node_id(1))
        assert node is not None
        nodes = world.nodes.updated(replace(node, storage_state=StorageState.GONE), None)
        host.cache.install(MetadataKind.NODES_CONFIGURATION, nodes)
        assert (await host.run(appended(loglet, batch("a")))).status is AppendStatus.RECONFIGURE

    tell(story)


def test_a_group_refused_after_the_seal_is_not_sent_again() -> None:
    """Goal: a sealed sequencer stores nothing more. How: the log server's refusal is late."""

    async def story(world: World) -> None:
        host, loglet, replies = world.hosts[1], own_loglet(world), []
        host.fabric.router.forget(Store)
        host.fabric.router.on(Store, lambda _peer, _store, reply: replies.append(reply))
        ended = host.spawn(appended(loglet, batch("a")))
        await asyncio.sleep(1)
        assert (await host.run(loglet.seal())).offset == 1
        replies.pop()(refusal(Status.DROPPED))
        await asyncio.sleep(5)
        assert await ended == AppendResult(AppendStatus.SEALED, maybe_written=True)
        assert replies == []

    tell(story)
