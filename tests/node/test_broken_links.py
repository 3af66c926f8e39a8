"""Simulated nodes, while links are cut and partitions are stuck."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from random import Random

import pytest

from restate_node.cluster.partition_client import PartitionClient
from restate_node.node.serving.ingress_api import cut_off
from restate_node.protocol.sticky_keys import Locality, available_key
from restate_node.roles.admin.grpc.cluster_state_message import cluster_state_message
from restate_node.roles.worker.replica import applier
from restate_node.runtime.ports import CertificateRefused, Swimlane
from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.runtime.simulated.links import FirewallRule
from restate_node.runtime.simulated.loop import SimLoop, simulate
from restate_node.runtime.simulated.node_logs import NodeLogs
from restate_node.sim.formation_run import form_cluster
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.history.timeline import Timeline
from restate_node.sim.world import NodeIncarnation, World, WorldOptions
from restate_node.tools.ctl.commands.status import status_report
from restate_node.types.diagnosis.facts import GetFacts, NodeFacts
from restate_node.types.messages.fabric import ConnectCause
from restate_node.types.messages.processors import PatchState, ProposeReply
from restate_node.types.partition_keys import partition_key_of_key

KEYS = [f"k{number}" for number in range(12)]


class Cluster:
    def __init__(self, loop: SimLoop, hosts: int, replication: int) -> None:
        names = tuple(f"n{number}" for number in range(1, hosts + 1))
        options = WorldOptions(names, replication, partitions=3)
        self.lives: dict[str, NodeIncarnation] = {}
        self.lines: list[str] = []
        self.loop, recorder = loop, Recorder(loop, Timeline(loop.trace))
        self.world = World(loop, options, recorder, pytest.fail, self._started)
        self.network = self.world.network

    def _started(self, life: NodeIncarnation) -> None:
        self.lives[life.host] = life

    async def until(self, condition: Callable[[], object], seconds: float = 30) -> None:
        async with asyncio.timeout(seconds):
            while not condition():  # noqa: ASYNC110 - virtual time
                await asyncio.sleep(0.05)

    def node(self, host: str):
        return self.lives[host].node

    def id_of(self, host: str) -> str:
        return f"N{self.node(host).cache.me.id}"

    async def write(self, host: str, seconds: float = 1, keys=KEYS, value=b"") -> None:
        """To every partition."""

        async def patch(calls: PartitionClient, key: str) -> None:
            def request(partition):
                return PatchState(partition, "S", key, {"v": value})

            await calls.call(partition_key_of_key(key), request, ProposeReply)

        life = self.lives[host]
        calls = life.node.parts.calls
        writes = [self.loop.spawn(life.incarnation, patch(calls, key)) for key in keys]
        await asyncio.wait_for(asyncio.gather(*writes), seconds)

    def health(self, host: str) -> bool:
        return cut_off(self.node(host)) is None

    def logged(self, host: str, text: str) -> bool:
        return any(line.startswith(f"{host}#") and text in line for line in self.lines)

    async def broken_links(self, host: str) -> set[tuple[str, ...]]:
        """Source, target and detour, as `restatectl status --json` has them."""
        node = self.node(host)
        state = await node.parts.admin.sources.collector.settled()
        message = cluster_state_message(state, node.clock.monotonic())
        report = status_report(node.cache.nodes.value, node.cache.logs.value, message, {})
        return {
            (one["id"].partition(":")[0], link["to"], link["through"])
            for one in report.document["nodes"]
            for link in one["broken_links"]
        }

    def metadata_leader(self) -> str:
        hint = self.node("n1").metadata_server.leader_hint()
        return next(host for host in self.lives if f"//{host}:" in hint.address)


def run(
    story: Callable[[Cluster], Awaitable[None]], hosts: int = 3, replication: int = 2, seed: int = 1
) -> None:
    logs = NodeLogs()

    async def main(loop: SimLoop) -> None:
        cluster = Cluster(loop, hosts, replication)
        logs.listener = lambda who, level, text: cluster.lines.append(f"{who} {level} {text}")
        await form_cluster(cluster.world, cluster.world.options.forms, Random(1))
        await cluster.until(lambda: cluster.world.all_ready)
        await cluster.write("n1", 30)
        await asyncio.sleep(3)
        await story(cluster)

    with logs.captured():
        simulate(seed, main)


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize("ends", [("n1", "n2"), ("n2", "n3")])
def test_calls_go_around_a_cut_link(ends: tuple[str, str]) -> None:
    """Goal: all calls succeed, and operators learn of the link. How: cut it, then restore it."""

    async def story(cluster: Cluster) -> None:
        one, other = map(cluster.id_of, ends)
        (third,) = map(cluster.id_of, set(cluster.lives) - set(ends))
        assert not any("link" in line for line in cluster.lines)
        cluster.network.cut(*ends)
        await asyncio.sleep(4)
        for host in cluster.lives:
            await cluster.write(host)
            assert cluster.health(host)
            assert cluster.logged(host, "warning link between nodes is broken") is (host in ends)
        await asyncio.sleep(2)  # A poll that began before the detour fails; the next one counts.
        for host in cluster.lives:
            assert await cluster.broken_links(host) == {(one, other, third), (other, one, third)}
        cluster.network.heal()
        await cluster.until(lambda: all(cluster.logged(host, "works again") for host in ends))
        await asyncio.sleep(5)
        assert not await cluster.broken_links("n1")
        assert not any(cluster.node(host).fabric.detours for host in ends)
        await cluster.write(ends[0])

    run(story)


def test_a_link_that_works_in_one_direction(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: only that direction takes a detour, and both ends warn. How: n2 cannot connect."""

    async def story(cluster: Cluster) -> None:
        network, sound = cluster.network, cluster.network.try_connect

        def try_connect(source: str, address: str, lane):
            is_blocked = source == "n2" and "n3" in address
            return sound(source, "nowhere" if is_blocked else address, lane)

        monkeypatch.setattr(network, "try_connect", try_connect)
        network.reset("n2", "n3")
        await asyncio.sleep(5)
        await cluster.write("n2")
        assert await cluster.broken_links("n1") == {tuple(map(cluster.id_of, ("n2", "n3", "n1")))}
        assert all(cluster.logged(host, "link between nodes is broken") for host in ("n2", "n3"))

    run(story)


@pytest.mark.medium
def test_a_node_starts_without_a_link_to_the_metadata_leader() -> None:
    """Goal: it joins through the third node. How: restart one end of a cut link."""

    async def story(cluster: Cluster) -> None:
        leader = cluster.metadata_leader()
        host = next(host for host in cluster.lives if host != leader)
        cluster.network.cut(leader, host)
        cluster.world.crash(host, CrashKind.KILLED)
        cluster.world.start(host)
        await cluster.until(lambda: cluster.world.all_ready)
        await cluster.write(host, 10)
        assert cluster.metadata_leader() == leader

    run(story)


@pytest.mark.medium
def test_the_third_copy_is_written_on_open_connections() -> None:
    """Goal: logs continue, and `doctor` learns why no connection opens. How: three copies, expired
    certificates, and the connections for appends are reset.
    """

    async def story(cluster: Cluster) -> None:
        cluster.network.connect_error = CertificateRefused("expired")
        for other in ("n1", "n2"):
            cluster.network.reset(other, "n3", Swimlane.APPEND)
        for _ in range(6):
            await asyncio.sleep(4)
            await cluster.write("n1")
        assert all(map(cluster.health, cluster.lives))
        facts = await cluster.node("n1").fabric.call(1, GetFacts(), NodeFacts)
        causes = {error.cause for error in facts.peers.connect_errors.values()}
        assert causes == {ConnectCause.CERTIFICATE}

    run(story, replication=3)


@pytest.mark.medium
def test_a_node_with_a_needed_copy_is_not_demoted() -> None:
    """Goal: it serves its own partition on. How: three copies, and nobody can call it."""

    async def story(cluster: Cluster) -> None:
        node = cluster.node("n3")
        table, leaders = node.cache.partition_table.value, node.parts.membership.leaders.value
        partitions = {key: table.partition_of(partition_key_of_key(key)).id for key in KEYS}
        led = [key for key in KEYS if leaders[partitions[key]].node == node.cache.me]
        for other in ("n1", "n2"):
            cluster.network.block(other, "n3", FirewallRule.REJECT)
        await asyncio.sleep(9.5)
        assert led and not any("demoted" in line for line in cluster.lines)
        await cluster.write("n3", keys=led)

    run(story, replication=3)


# ---------------------------------------------------------------- health


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.parametrize(("sends", "receives"), [(False, False), (True, False), (False, True)])
def test_a_node_that_is_cut_off_is_unhealthy(sends: bool, receives: bool) -> None:
    """Goal: within 5 s, and until it serves again. How: cut one direction, or both."""

    async def story(cluster: Cluster) -> None:
        for other in ("n2", "n3"):
            if not sends:
                cluster.network.cut("n1", other, both_ways=False)
            if not receives:
                cluster.network.cut(other, "n1", both_ways=False)
        await cluster.until(lambda: not cluster.health("n1"), 4)
        await asyncio.sleep(6)
        assert [cluster.health(host) for host in ("n1", "n2", "n3")] == [False, True, True]
        assert cluster.logged("n1", "warning node is cut off")
        cluster.network.heal()
        await cluster.until(lambda: cluster.health("n1"))
        await cluster.write("n1", 5)

    run(story)


@pytest.mark.medium
@pytest.mark.parametrize(("replication", "is_healthy"), [(1, True), (2, False)])
def test_the_last_node_is_healthy_if_it_serves(replication: int, is_healthy: bool) -> None:
    """Goal: dead peers alone are no reason to leave a node. How: kill all others."""

    async def story(cluster: Cluster) -> None:
        leader = cluster.node("n1").parts.membership.leaders.value[0].node
        (last,) = (host for host in cluster.lives if cluster.node(host).cache.me == leader)
        for host in set(cluster.lives) - {last}:
            cluster.world.crash(host, CrashKind.KILLED)
        await asyncio.sleep(6)
        assert cluster.health(last) == is_healthy
        if is_healthy:
            table = cluster.node(last).cache.partition_table.value
            led = [key for key in KEYS if table.partition_of(partition_key_of_key(key)).id == 0]
            await cluster.write(last, keys=led)

    run(story, replication=replication)


@pytest.mark.medium
@pytest.mark.parametrize(
    "seed", [1, *(pytest.param(n, marks=pytest.mark.slow) for n in (2, 5, 47))]
)
def test_restarts_and_overload_raise_no_alarm(seed: int) -> None:
    """Goal: health and links stay quiet. How: restart each node, then slow all of them down."""

    async def story(cluster: Cluster) -> None:
        for host in cluster.world.hosts:
            cluster.world.crash(host, CrashKind.KILLED)
            await asyncio.sleep(4)
            cluster.world.start(host)
            await cluster.until(lambda: cluster.world.all_ready)
        for host in cluster.world.hosts:
            cluster.world.slow_down(host, 0.02)
        await cluster.write("n1", 120)
        await asyncio.sleep(20)
        assert not [line for line in cluster.lines if "cut off" in line or "link" in line]

    run(story, seed=seed)


# ---------------------------------------------------------------- a stuck partition


@pytest.mark.medium
@pytest.mark.parametrize("hosts", [1, 3])
def test_free_calls_avoid_a_stuck_partition(hosts: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: all nodes learn that it has no leader. How: a record raises, and later not."""
    sound, is_fixed = applier.apply, False

    def apply(*arguments):
        if not is_fixed and "poison" in repr(arguments[3]):
            raise KeyError("a defect")
        return sound(*arguments)

    monkeypatch.setattr(applier, "apply", apply)

    async def story(cluster: Cluster) -> None:
        nonlocal is_fixed
        stuck = partition_key_of_key("k0")
        views = [life.node.parts.calls for life in cluster.lives.values()]
        poisoning = asyncio.ensure_future(cluster.write("n1", 60, ["k0"], b"poison"))
        await asyncio.sleep(5)
        table, rng = cluster.node("n1").cache.partition_table.value, Random(1)
        for calls in views:
            assert calls.distance(stuck) is Locality.UNAVAILABLE
            used = {table.partition_of(available_key("S", calls.distance, rng)) for _ in range(30)}
            assert used == set(table.partitions.values()) - {table.partition_of(stuck)}
        is_fixed = True
        await cluster.until(lambda: all(v.distance(stuck) < Locality.UNAVAILABLE for v in views))
        await poisoning

    run(story, hosts, replication=min(hosts, 2))
