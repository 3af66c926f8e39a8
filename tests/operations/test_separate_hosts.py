"""Restate's cluster guide with default options, where each node has a machine of its own."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest
import restate

from tests.operations.operations_cluster import DEAD, NODES, OperatedCluster
from tests.operations.page_tables import members, table
from tests.operations.separate_hosts import OPERATOR, HostedNode, Site, isolated
from tests.process.node_processes import NodeProcess, eventually, http
from tests.process.sdk_services import serve_application

pytestmark = [pytest.mark.process, pytest.mark.slow]

FIRST = ('cluster-name = "growing"', "default-num-partitions = 4")
JOINING = ('cluster-name = "growing"', 'metadata-client.addresses = ["http://alpha.test:5122"]')
SET_STATE = "restatectl replicated-loglet set-storage-state --node {} --storage-state {}"
KEYS = 8

counter = restate.VirtualObject("Counter")


@counter.handler()
async def add(ctx: restate.ObjectContext, amount: int) -> int:
    count = (await ctx.get("count", type_hint=int) or 0) + amount
    ctx.set("count", count)
    return count


class Walk(OperatedCluster):
    """It begins with a single node."""

    def __init__(self, directory: Path, *keys: str) -> None:
        super().__init__(directory, partitions=4, replication=1)
        self.site = Site(directory)
        self.first = self.launch("alpha", *FIRST, *keys)
        self.first.wait_ready()
        self._count = 0

    def register(self) -> None:
        body = json.dumps({"uri": serve_application(restate.app([counter]), OPERATOR)}).encode()
        self.until(
            lambda: http(f"{self.first.admin}/deployments", body)[0] in (200, 201), "registered"
        )
        self.count_at(self.first)

    def launch(self, name: str, *keys: str) -> HostedNode:
        self.nodes.append(node := self.site.host(name, keys).start())
        return node

    def count_at(self, node: NodeProcess) -> None:
        """The node serves all keys, and no earlier call was lost."""
        self._count += 1
        for key in range(KEYS):
            answer = http(f"{node.ingress}/Counter/{key}/add", b"1", 45)
            assert answer == (200, b"%d" % self._count), node.last_lines()

    def addresses(self) -> dict[str, str]:
        rows = table(self.first.ctl("nodes", "list").out, NODES)
        return {row["NAME"]: row["ADDRESS"] for row in rows}

    def await_nodesets(self, *nodes: str) -> None:
        """A log has no nodeset between its seal and its next segment."""
        self.until(
            lambda: all(
                row["NODESET"] != "N/A" and members(row["NODESET"]) == set(nodes)
                for row in self.logs()
            ),
            f"the logs are on {nodes}",
        )


@isolated
def test_the_cluster_guide_on_three_hosts(tmp_path: Path) -> None:
    """Goal: the page holds as written. How: its sections in order, with calls after each."""
    walk = Walk(tmp_path)
    walk.register()
    beta, gamma = _grow(walk)
    _look(walk)
    _change_storage_state(walk)
    _reuse_node_id(walk, gamma)
    _recover_from_snapshots(walk, beta)
    walk.end()


def _grow(walk: Walk) -> tuple[HostedNode, HostedNode]:
    beta = walk.launch("beta", *JOINING)
    walk.count_at(beta.wait_ready())
    stores = walk.first.data / "alpha" / "db"
    walk.until(lambda: len(list(stores.iterdir())) == 2, "the moved stores are deleted")

    gamma = walk.launch("gamma", *JOINING, 'advertised-host = "gama.test"')
    for node in (walk.first, gamma):
        words = ("http://gama.test:5122/", "advertised-host")
        walk.until(lambda node=node, words=words: node.has_logged(*words), "the mistake is logged")
    assert set(walk.addresses()) == {"alpha", "beta"}
    walk.count_at(walk.first)
    gamma.terminate()
    gamma.keys = (*JOINING, 'advertised-address = "http://gamma.test:5122"')
    walk.count_at(gamma.start().wait_ready())

    walk.shown("restatectl config set --log-replication 2 --partition-replication 2", "y\n")
    walk.replication = 2
    walk.settle()
    walk.await_nodesets("N1", "N2", "N3")
    walk.until(lambda: all(row["REPLICATION"] == "{node: 2}" for row in walk.logs()), "two copies")
    return beta, gamma


def _look(walk: Walk) -> None:
    hosts = {"alpha": "192.0.2.11", "beta": "192.0.2.12", "gamma": "gamma.test"}
    assert walk.addresses() == {name: f"http://{host}:5122/" for name, host in hosts.items()}
    for node in walk.nodes:
        version = json.loads(http(f"{node.admin}/version")[1])
        assert version["ingress_endpoint"] == f"http://{hosts[node.name]}:8080/"
    walk.until(lambda: walk.first.ctl("status").out.count("Member") == 3, "all vote")
    assert "Log replication: {node: 2}" in walk.shown("restatectl config get")
    assert "{node: 2}" in walk.shown("restatectl logs describe")
    assert walk.states() == dict.fromkeys(("N1", "N2", "N3"), "read-write")


def _change_storage_state(walk: Walk) -> None:
    assert "from read-write to read-only" in walk.shown(SET_STATE.format(1, "read-only"), "y\n")
    walk.await_nodesets("N2", "N3")
    walk.count_at(walk.first)
    walk.shown(SET_STATE.format(1, "read-write"))
    walk.await_nodesets("N1", "N2", "N3")


def _reuse_node_id(walk: Walk, gamma: HostedNode) -> None:
    impostor = walk.launch("delta", *JOINING, 'node-name = "gamma"')
    assert impostor.ended() == gamma.ended() == gamma.start().ended() == 1
    assert impostor.has_logged("N3", "lost its data") and gamma.has_logged("N3", "lost its data")
    assert walk.states()["N3"] == "data-loss"
    walk.await_nodesets("N1", "N2")
    assert [row["NODE"] for row in table(walk.shown("restatectl partitions list"), DEAD)] == ["N3"]
    walk.count_at(walk.first)
    walk.shown(SET_STATE.format(3, "read-write --force"))
    walk.count_at(gamma.start().wait_ready())
    walk.await_nodesets("N1", "N2", "N3")


def _recover_from_snapshots(walk: Walk, beta: HostedNode) -> None:
    (repository := walk.directory / "snapshots").mkdir()
    for node in walk.alive():
        node.terminate()
        node.tables = ("[worker.snapshots]", f'destination = "file://{repository}"')
        node.start().wait_ready()
    walk.settle()
    publish = "restatectl snapshots create-snapshot --trim-log"
    walk.until(lambda: walk.page(publish).code == 0, "all partitions have snapshots")
    beta.terminate()
    shutil.rmtree(beta.data / "beta" / "db")
    beta.start().wait_ready()
    walk.until(lambda: beta.has_logged("Downloaded partition snapshot"), "it loads a snapshot")
    walk.count_at(beta)


@isolated
def test_a_host_changes_its_name_and_network_and_grows(tmp_path: Path) -> None:
    """Goal: a single host keeps its data and needs no network, and no clone replaces it. How: one
    with two members gets another address, another name, a clone, and then a second machine.
    """
    walk = Walk(tmp_path, "members = 2")
    first = walk.first
    first.machine.renumber(21)
    walk.register()
    first.terminate()
    shutil.copytree(first.data, tmp_path / "beta" / "restate-data")
    first.name = "recreated"
    walk.count_at(first.start().wait_ready())
    assert first.has_logged("'recreated'", "'alpha'", "node-name")
    assert set(walk.addresses().values()) == {"http://127.0.0.1:5122/", "http://127.0.0.1:5222/"}

    beta = walk.launch("beta", *JOINING, "members = 2")
    assert beta.ended() == 1
    assert beta.has_logged("node-name", "clone")
    shutil.rmtree(beta.data)
    walk.count_at(beta.start().wait_ready())
    wanted = {f"http://192.0.2.{host}:{port}/" for host in (21, 12) for port in (5122, 5222)}
    walk.until(lambda: set(walk.addresses().values()) == wanted, "all members are reachable")

    first.terminate()
    assert first.start().ended() == 1
    assert first.has_logged('node-name = "alpha"', "other hosts")
    first.keys = (*first.keys, 'node-name = "alpha"')
    first.machine.renumber(22)
    first.start().wait_ready()
    walk.count_at(beta)
    walk.end()


@pytest.mark.needs("nft")
@isolated
def test_a_half_connected_node_gives_up_its_work(tmp_path: Path) -> None:
    """Goal: the others serve all keys, `doctor` blames the network, and the node returns by itself.
    How: the controller's host closes its port, and then loses the large packets of its peers.
    """
    walk = Walk(tmp_path)
    walk.register()
    others, first = _grow(walk), walk.first
    peers = ", ".join(node.machine.address for node in others)

    def await_health(status: int) -> None:
        page = f"{first.ingress}/restate/health"
        eventually(lambda: http(page)[0] == status, 120, f"the health check answers {status}")

    for packets in ("tcp dport 5122", "meta length > 1400"):
        first.machine.filter_input(f"ip saddr {{ {peers} }} {packets} drop")
        await_health(503)
        for node in others:
            walk.count_at(node)
        walk.until(lambda: "N1 (alpha) is cut off" in others[0].ctl("doctor").out, "a finding")
        first.machine.filter_input("")
        await_health(200)
        walk.count_at(first)
    walk.end()
