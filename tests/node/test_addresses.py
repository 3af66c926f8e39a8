"""Nodes join only at addresses that work, and find such addresses by themselves."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest
from structlog.testing import capture_logs

from restate_node.cluster.metadata.errors import MetadataUnavailable
from restate_node.node.config.loading import load_config
from restate_node.node.config.resolution import InferredOptions
from restate_node.types.messages.fabric import Peer
from restate_node.types.nodes import MetadataServerState, Role
from restate_node.types.options.choices import ListenMode
from restate_node.types.options.metadata_client import MetadataClientOptions
from tests.node.node_world import NodeWorld, run
from tests.waiting import until

ALL = "admin fabric ingress"
AUTOMATIC = InferredOptions(frozenset(ALL.split()))
LOOPBACK = "http://127.0.0.1:5122/"
NAMED = 'advertised-address = "http://n1:5122"\n'


@pytest.mark.parametrize(
    ("text", "ingress", "admin", "automatic"),
    [
        ("", "127.0.0.1", "127.0.0.1", ALL),
        ('admin.bind-ip = "127.0.0.1"', "127.0.0.1", "127.0.0.1", "fabric ingress"),
        ('ingress.advertised-host = "front"', "front", "127.0.0.1", "admin fabric"),
        ('bind-ip = "10.0.0.1"', "10.0.0.1", "10.0.0.1", ""),
        ('advertised-host = "n1"', "n1", "n1", ""),
        (f'advertised-address = "{LOOPBACK}"', "127.0.0.1", "127.0.0.1", ""),
        ('advertised-address = "http://[fd00::1]:5122"', "[fd00::1]", "[fd00::1]", ""),
        (NAMED, "n1", "n1", ""),
        (NAMED + 'admin.bind-ip = "127.0.0.1"', "n1", "127.0.0.1", ""),
        (NAMED + 'advertised-host = "front"', "front", "front", ""),
    ],
)
def test_client_ports_follow_the_node(text: str, ingress: str, admin: str, automatic: str) -> None:
    """Goal: one option names the host for all ports, and a given one stays. How: a table."""
    loaded = load_config(["--config", "file"], {}, lambda _: text)
    assert loaded.options.ingress.advertised_address == f"http://{ingress}:8080/"
    assert loaded.options.admin.advertised_address == f"http://{admin}:9070/"
    assert loaded.inferred.automatic_addresses == set(automatic.split())


def _voters(world: NodeWorld) -> list[str]:
    nodes = world.nodes["node-1"].cache.nodes.value.all_nodes()
    return [n.address for n in nodes if n.metadata_server_state is MetadataServerState.MEMBER]


def test_a_second_machine_ends_the_use_of_loopback() -> None:
    """Goal: growing needs no advertised address and no restart. How: both nodes have none."""

    async def scenario(world: NodeWorld) -> None:
        world.start("node-1", AUTOMATIC, advertised_address=None)
        await world.ready("node-1")
        assert _voters(world) == [LOOPBACK]
        world.start("node-2", AUTOMATIC, advertised_address=None)
        await until(lambda: _voters(world) == ["http://node-1:5122/", "http://node-2:5122/"])
        await world.ready("node-2")
        await until(lambda: world.leads("node-2") == 1)
        assert world.nodes["node-1"].address.ingress() == "http://node-1:8080/"

    run(scenario)


@pytest.mark.parametrize(
    ("name", "address"),
    [
        ("node-2", "http://nowhere:5122/"),
        ("node-2", LOOPBACK),
        ("node-1", LOOPBACK),
    ],
)
def test_a_wrong_address_keeps_the_new_node_out(name: str, address: str) -> None:
    """Goal: the cluster is unharmed, and both sides say why. How: one side has such an address."""

    async def scenario(world: NodeWorld) -> None:
        for host in ("node-1", "node-2"):
            world.start(host, **({"advertised_address": address} if host == name else {}))
            await world.ready("node-1")
        await asyncio.sleep(8)
        assert world.nodes["node-1"].cache.nodes.value.by_name("node-2") is None
        assert world.leads("node-1") == 2

    with capture_logs() as lines:
        run(scenario)
    said = {line["event"] for line in lines if address in str(line) and "advertised-h" in str(line)}
    assert said == {"node unreachable at its advertised address", "waiting for the cluster"}


def test_a_stored_name_serves_only_a_single_host() -> None:
    """Goal: a clone neither votes nor joins. How: restarts before and after a second host."""

    async def scenario(world: NodeWorld) -> None:
        world.start("node-1")
        await world.ready("node-1")
        world.kill("node-1")
        world.start("node-1", InferredOptions(is_name_stored=True))
        await world.ready("node-1")
        world.start("node-2")
        await until(lambda: len(_voters(world)) == 2)
        world.kill("node-1")
        world.start("node-1", InferredOptions(is_name_stored=True))
        await until(lambda: "node-1" in world.causes)
        assert 'set node-name = "node-1"' in str(world.causes["node-1"].error)
        server = world.nodes["node-1"].metadata_server
        assert server is not None and server.replica is None

    run(scenario)


def test_a_stored_name_serves_a_single_host_behind_nat() -> None:
    """Goal: a recreated container continues, and its clone does not. How: both advertise the
    published port, which leads to the first.
    """

    async def scenario(world: NodeWorld) -> None:
        world.published["node-1"] = "http://gateway:5122/"
        start = partial(
            world.start,
            node_name="node-1",
            advertised_address=world.published["node-1"],
            metadata_client=MetadataClientOptions(),
        )
        start("node-1")
        await world.ready("node-1")
        world.kill("node-1")
        world.volume("clone").restore(world.volume("node-1").copy())
        start("node-1", InferredOptions(is_name_stored=True))
        await world.ready("node-1")
        start("clone", InferredOptions(is_name_stored=True))
        await until(lambda: world.causes)
        assert "node-name" in str(world.causes["clone"].error)

    run(scenario)


@pytest.mark.medium
@pytest.mark.parametrize("hosts", [("a", "b", "c"), ("node-2", "node-3", "node-1")], ids="+".join)
def test_all_nodes_start_at_other_addresses(hosts: tuple[str, ...]) -> None:
    """Goal: the voters find each other through one configured address. How: as recreated
    containers, they get new addresses, or those of each other. Another cluster takes the free ones.
    """
    names = ("node-1", "node-2", "node-3")
    seed = MetadataClientOptions(addresses=(f"http://{hosts[0]}:5122/",))

    async def scenario(world: NodeWorld) -> None:
        start = partial(world.start, inferred=AUTOMATIC, advertised_address=None)
        for name in names:
            start(name)
        await world.ready(*names)
        await until(lambda: len(_voters(world)) == 3)
        for name in names:
            world.kill(name)
        disks = [world.volume(name).copy() for name in names]
        for host, name, disk in zip(hosts, names, disks, strict=True):
            world.volume(host).restore(disk)
            start(host, node_name=name, metadata_client=seed)
        for host in sorted(set(names) - set(hosts)):
            world.volume(host).wipe()
            world.start(host, cluster_name="other", auto_provision=False)
        await world.ready(*hosts)
        await until(lambda: sum(map(world.leads, hosts)) == 2)

    run(scenario)


def test_a_needed_voter_starts_with_a_wrong_address() -> None:
    """Goal: the log names the cause of the lost majority. How: one of two voters has a typo."""

    async def scenario(world: NodeWorld) -> None:
        world.start("node-1")
        world.start("node-2")
        await world.ready("node-1", "node-2")
        await until(lambda: len(_voters(world)) == 2)
        await asyncio.sleep(1)
        world.kill("node-2")
        with capture_logs() as lines:
            world.start("node-2", advertised_address="http://nowhere:5122/")
            await asyncio.sleep(8)
        assert sum(line.get("address") == "http://nowhere:5122/" for line in lines) == 2
        world.kill("node-2")
        world.start("node-2")
        await world.ready("node-2")

    run(scenario)


def test_a_new_address_lasts_until_the_registered_one_is_current() -> None:
    """Goal: a node that joins first still reaches the others, and a clone misleads nobody for
    long. How: note an address, and then hear the registered generation.
    """

    async def scenario(world: NodeWorld) -> None:
        world.start("node-1")
        await world.ready("node-1")
        cache = world.nodes["node-1"].cache
        me = cache.me
        assert me is not None
        cache.note_address("node-1", "http://new:5122/")
        cache.joined_as(me)
        assert cache.address_of(me.id) == "http://new:5122/"
        cache.observed(Peer(node=me, address=""), cache.versions())
        assert cache.address_of(me.id) == "http://node-1:5122/"

    run(scenario)


def test_an_address_changes_during_a_metadata_request() -> None:
    """Goal: the node survives. How: a server moves while a read waits for its answer."""

    async def scenario(world: NodeWorld) -> None:
        world.start("node-1")
        world.start("node-2", roles=(Role.WORKER,))
        await world.ready("node-1", "node-2")
        node = world.nodes["node-2"]
        world.network.partition([["node-1"], ["node-2"]])

        async def read() -> None:
            loop = asyncio.get_running_loop()
            loop.call_later(0.1, node.cache.note_address, "node-1", "http://new:5122/")
            with pytest.raises(MetadataUnavailable):
                await node.client.get("key", timeout_s=1)

        await world.run("node-2", read())

    run(scenario)


def test_a_node_with_a_peer_on_another_machine_needs_a_port() -> None:
    """Goal: it does not start, and registers no socket. How: one of three changes its mode."""

    async def scenario(world: NodeWorld) -> None:
        for name in ("node-1", "node-2", "node-3"):
            world.start(name)
            await world.ready(name)
        await until(lambda: len(_voters(world)) == 3)
        world.kill("node-3")
        world.start("node-3", listen_mode=ListenMode.UNIX, advertised_address=None)
        await until(lambda: "node-3" in world.causes)
        assert "'node-1' at http://node-1:5122/ is on another machine" in str(
            world.causes["node-3"].error
        )
        assert "http://node-3:5122/" in _voters(world)

    run(scenario)
