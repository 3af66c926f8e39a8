"""Membership over a real fabric: a few nodes on a simulated network."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import pytest

from restate_node.cluster.membership import Membership
from restate_node.fabric.router import Reply
from restate_node.runtime.simulated.hosts import CrashKind, SimClock
from restate_node.runtime.simulated.loop import SimLoop, simulate
from restate_node.runtime.watch import Watch
from restate_node.types.ids import (
    LeaderEpoch,
    PartitionId,
    PlainNodeId,
    Version,
)
from restate_node.types.messages.fabric import Peer
from restate_node.types.messages.gossip import Gossip, LifecyclePhase, NodeLiveness
from restate_node.types.nodes import Node, NodesConfiguration
from restate_node.types.options.gossip import GossipOptions
from tests.fabric.fabric_world import CLUSTER, FabricHost, address
from tests.fabric.fabric_world import node as life
from tests.waiting import until
from tests.worlds import SimWorld

OPTIONS = GossipOptions(tick_interval_ms=10, suspect_interval_ms=50)
PATIENCE_S = 10.0


@dataclass
class Member:
    membership: Membership
    host: FabricHost


class World(SimWorld):
    """Nodes that share one nodes configuration."""

    def __init__(self, loop: SimLoop) -> None:
        super().__init__(loop)
        self.clock = SimClock(loop)
        self.options = OPTIONS
        self.nodes: Watch[NodesConfiguration | None] = Watch(None)
        self.running: dict[int, Member] = {}

    def start(self, number: int, generation: int = 1, clock_ahead_ms: int = 0) -> Membership:
        me = life(number, generation)
        before = self.nodes.value or NodesConfiguration(Version(0), CLUSTER)
        self.nodes.set(before.updated(Node(f"n{number}", me, address(number), frozenset()), None))
        host, clock = (
            FabricHost(self.network, self.loop, number, generation),
            SimClock(self.loop, clock_ahead_ms),
        )
        rng = self.loop.streams.stream(f"gossip {me}")
        membership = Membership(me, host.fabric, self.nodes, self.options, clock, rng)
        membership.start(host.tasks)
        self.running[number] = Member(membership, host)
        return membership

    async def kill(self, number: int) -> None:
        host = self.running.pop(number).host
        self.loop.kill(host.process, CrashKind.KILLED)
        await host.tasks.stop(timeout_s=1.0)

    async def all_see(self, number: int, state: NodeLiveness) -> None:
        everybody = [member.membership.states for member in self.running.values()]
        await until(
            lambda: all(one.value.get(PlainNodeId(number)) is state for one in everybody),
            PATIENCE_S,
        )


def run(count: int, story: Callable[[World], Awaitable[None]]) -> None:
    """Run the story with so many nodes that are ready."""

    async def main(loop: SimLoop) -> None:
        cluster = World(loop)
        for number in range(1, count + 1):
            cluster.start(number).ready()
        await story(cluster)
        for number in list(cluster.running):
            await cluster.kill(number)

    simulate(0, main)


def test_nodes_find_each_other_and_notice_a_death_and_a_return() -> None:
    """Goal: the life cycle of a peer reaches the watches.

    How: three nodes; kill one without a word, start its next generation.
    """

    async def story(cluster: World) -> None:
        everybody = {life(1), life(2), life(3)}
        for running in list(cluster.running.values()):
            await asyncio.wait_for(
                running.membership.alive.until(lambda alive: alive == everybody), PATIENCE_S
            )
        await cluster.kill(3)
        await cluster.all_see(3, NodeLiveness.DEAD)
        first = cluster.running[1].membership
        seen_ms = first.last_seen_ms(PlainNodeId(3))
        assert seen_ms is not None and 0 < cluster.clock.unix_ms() - seen_ms < 60_000
        assert first.alive.value == {life(1), life(2)}

        cluster.start(3, generation=2).ready()
        await asyncio.wait_for(first.alive.until(lambda alive: life(3, 2) in alive), PATIENCE_S)
        assert life(3, 1) not in first.alive.value

    run(3, story)


def test_node_says_when_it_is_ready_and_when_it_leaves() -> None:
    """Goal: the two announcements count at once, here and there. How: walk through them."""

    async def story(cluster: World) -> None:
        third = cluster.start(3)
        assert third.state_of(PlainNodeId(3)) is NodeLiveness.SUSPECT
        assert life(3) not in third.alive.value
        third.ready()
        assert life(3) in third.alive.value
        await cluster.all_see(3, NodeLiveness.ALIVE)
        third.failing_over()
        assert third.state_of(PlainNodeId(3)) is NodeLiveness.FAILING_OVER
        assert life(3) not in third.alive.value
        await cluster.all_see(3, NodeLiveness.FAILING_OVER)

    run(2, story)


def test_leaders_spread() -> None:
    """Goal: a leadership announced by one node is known to all, the highest epoch in the end.

    How: two nodes claim one partition, one of them with many more.
    """

    async def story(cluster: World) -> None:
        await cluster.all_see(3, NodeLiveness.ALIVE)
        first, second = cluster.running[1].membership, cluster.running[2].membership
        for partition in range(50):
            first.announce_leadership(PartitionId(partition), LeaderEpoch(3))
        second.announce_leadership(PartitionId(7), LeaderEpoch(4))
        second.announce_leadership(PartitionId(8), LeaderEpoch(2))
        leaders = {partition: life(1) for partition in range(50)} | {7: life(2)}
        for running in cluster.running.values():
            await asyncio.wait_for(
                running.membership.leaders.until(
                    lambda known: {p: entry.node for p, entry in known.items()} == leaders
                ),
                PATIENCE_S,
            )

    run(3, story)


def test_removed_node_disappears_and_strangers_are_dead() -> None:
    """Goal: states follow the nodes configuration. How: remove a node that still talks."""

    async def story(cluster: World) -> None:
        await cluster.all_see(3, NodeLiveness.ALIVE)
        nodes = cluster.nodes.value
        assert nodes is not None
        cluster.nodes.set(nodes.removed(PlainNodeId(3), None))
        first = cluster.running[1].membership
        await asyncio.wait_for(
            first.states.until(lambda states: PlainNodeId(3) not in states), PATIENCE_S
        )
        assert first.state_of(PlainNodeId(3)) is NodeLiveness.DEAD
        assert first.last_seen_ms(PlainNodeId(3)) is None

    run(3, story)


def test_announcements_of_one_moment_travel_in_one_message() -> None:
    """Goal: taking over many partitions is one urgent message. How: count what node 2 gets."""

    async def story(cluster: World) -> None:
        await cluster.all_see(2, NodeLiveness.ALIVE)
        second = cluster.running[2]
        news: asyncio.Future[Gossip] = asyncio.get_running_loop().create_future()

        def listen(peer: Peer, gossip: Gossip, reply: Reply) -> None:
            if gossip.leaderships and not news.done():
                news.set_result(gossip)

        second.host.fabric.router.forget(Gossip)
        second.host.fabric.router.on(Gossip, listen)
        first = cluster.running[1].membership
        for partition in range(30):
            first.announce_leadership(PartitionId(partition), LeaderEpoch(1))
        gossip = await asyncio.wait_for(news, PATIENCE_S)
        assert len(gossip.leaderships) == 30
        assert gossip.sender.phase is LifecyclePhase.READY

    run(2, story)


def test_wrong_clock_is_reported_once(capsys: pytest.CaptureFixture[str]) -> None:
    """Goal: the log reports a wrong clock, once, and no node counts as dead because of it.

    How: one of three nodes lives five seconds ahead. Each of the others logs that, it logs both
    others, all name the same culprit, and all use the time of the other two.
    """

    async def story(cluster: World) -> None:
        third = cluster.start(3, clock_ahead_ms=5000)
        third.ready()
        printed = ""

        async with asyncio.timeout(PATIENCE_S):
            while printed.count("wall clocks differ") < 4:
                await asyncio.sleep(OPTIONS.tick_interval_ms / 1000)
                printed += capsys.readouterr().out
        for node in cluster.running.values():
            ((culprit, ahead_ms),) = node.membership.wrong_clocks().items()
            assert culprit == 3
            assert 4000 < ahead_ms < 6000
            assert abs(node.membership.clock.unix_ms() - cluster.clock.unix_ms()) < 1000
        await cluster.all_see(3, NodeLiveness.ALIVE)
        third.failing_over()
        await cluster.all_see(3, NodeLiveness.FAILING_OVER)
        assert (printed + capsys.readouterr().out).count("wall clocks differ") == 4

    run(2, story)


@pytest.mark.parametrize(
    ("ahead_ms", "situation", "silent_s", "waits_s", "is_right"),
    [
        (0, "ready", 60, 0, True),
        (60_000, "ready", 5, 5, True),
        (60_000, "starting", 5, 5, True),
        (60_000, "demoted", 5, 5, True),
        (60_000, "ready", 60, 10, False),
        (60_000, "down", 60, 3, False),
        (0, "both down", 60, 3, True),
    ],
)
def test_a_start_waits_for_the_deciding_clock(
    ahead_ms, situation, silent_s, waits_s, is_right, monkeypatch
) -> None:
    """Goal: a slow peer still corrects a wrong clock, and no peer blocks a start (cluster seed 30).

    How: the starting N3 knows of N2 only through N1, since it gets no gossip of N2 for a while.
    """

    async def story(cluster: World) -> None:
        cluster.options = GossipOptions()
        cluster.start(1).ready()
        second = cluster.start(2)
        if situation != "starting":
            second.ready()
            await cluster.all_see(2, NodeLiveness.ALIVE)
        second.set_demoted(situation == "demoted")
        for number in {"down": [2], "both down": [1, 2]}.get(situation, []):
            await cluster.kill(number)
        third, began = cluster.start(3, clock_ahead_ms=ahead_ms), cluster.loop.time()
        receive = third._receive

        def receive_unless_silent(gossip: Gossip) -> None:
            if gossip.sender.node.id != 2 or cluster.loop.time() > began + silent_s:
                receive(gossip)

        monkeypatch.setattr(third, "_receive", receive_unless_silent)
        await third.compare_clocks()
        assert cluster.loop.time() - began == pytest.approx(waits_s, abs=0.5)
        assert (abs(third.clock.unix_ms() - cluster.clock.unix_ms()) < 1000) is is_right

    run(0, story)
