"""When a node refuses to start, it exits with 1, prints one line of advice, and writes nothing."""

from __future__ import annotations

import json
import shutil
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.ports import free_ports
from tests.process.node_processes import (
    HOST,
    NodeProcess,
    end,
    eventually,
    run,
)

pytestmark = [pytest.mark.process, pytest.mark.medium]


def refused(node: NodeProcess) -> str:
    """The line of a node that must not start, with the configuration it has."""
    node.write_config()
    return run(["restate-node", "--config", str(node.config)], node.directory).refused()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("key", "words"),
    [
        ('ingress.request-size-limit = "many"', "ingress.request-size-limit"),
        ("default-num-partitions = 0", "default-num-partitions"),
        ("default-num-partitions = 70000", "default-num-partitions"),
        ('default-replication = "{zone"', "default-replication"),
        ('gossip-tick-interval = "soon"', "gossip-tick-interval"),
        ("bifrost = 7", "bifrost"),
        ('bifrost.default-provider = "papyrus"', "papyrus"),
        ('rocksdb-total-memory-size = "-1"', "rocksdb-total-memory-size"),
        ('roles = ["king"]', "king"),
    ],
)
def test_wrong_values(tmp_path: Path, key: str, words: str) -> None:
    """Goal: a mistake is found before anything happens. How: one wrong key each."""
    node = NodeProcess(tmp_path, "wrong", [key])
    line = refused(node)
    assert words in line
    assert sorted(path.name for path in tmp_path.iterdir()) == ["wrong.toml"]


@pytest.mark.slow_after(1)
@pytest.mark.parametrize(
    ("content", "words"),
    [
        (None, "No such file"),
        (b"\xff\xfe\x00", "UTF-8"),
        (b"a = ", "not TOML"),
        (b"[bifrost]\n[bifrost]\n", "not TOML"),
    ],
)
def test_unreadable_files(tmp_path: Path, content: bytes | None, words: str) -> None:
    """Goal: errors distinguish an unreadable file from a wrong value. How: unreadable files."""
    path = tmp_path / "node.toml"
    if content is not None:
        path.write_bytes(content)
    line = run(["restate-node", "--config", str(path)], tmp_path).refused()
    assert words in line
    assert str(path) in line
    assert [found.name for found in tmp_path.iterdir()] == ["node.toml"] * (content is not None)


def test_unknown_keys_warn_with_the_nearest(tmp_path: Path) -> None:
    """Goal: a typo is noticed and does not stop a node. How: typos beside a wrong value."""
    keys = ['nod-name = "x"', 'bifrost.default-provder = "replicated"']
    node = NodeProcess(tmp_path, "typos", keys)
    node.write_config()
    shown = run(["restate-node", "--config", str(node.config), "--dump-config"], tmp_path)
    assert shown.code == 0
    assert "node-name" in shown.err
    assert "did you mean 'default-provider'" in shown.err
    assert [path.name for path in tmp_path.iterdir()] == ["typos.toml"]


PORTS = ("bind-port", "admin.bind-port", "ingress.bind-port")


@pytest.mark.slow_after(1)
@pytest.mark.parametrize("taken", PORTS)
def test_ports_in_use(tmp_path: Path, taken: str) -> None:
    """Goal: found before the data directory exists. How: listen on the port ourselves."""
    with socket.create_server((HOST, 0)) as other:
        ports = free_ports(3)
        ports[PORTS.index(taken)] = int(other.getsockname()[1])
        line = refused(NodeProcess(tmp_path, "late", (), (), (), *ports))
    assert "cannot listen" in line
    assert taken in line
    assert [path.name for path in tmp_path.iterdir()] == ["late.toml"]


@pytest.mark.slow
def test_a_port_that_is_taken_during_the_start(tmp_path: Path) -> None:
    """Goal: a node logs that it is ready only if its ports listen. How: take its ingress port while
    it waits for its cluster."""
    node = NodeProcess(tmp_path, "late", ["auto-provision = false", "default-num-partitions = 1"])
    try:
        node.start()
        eventually(lambda: "waiting for the cluster" in node.last_lines(), 60, "it waits", [node])
        with socket.create_server((HOST, node.ingress_port)):
            node.ctl("provision")
            assert node.ended() == 1
    finally:
        end([node])
    assert f"cannot listen on {HOST}:{node.ingress_port}" in node.last_lines()
    assert " ready " not in node.log.read_text()


@pytest.mark.slow
def test_a_data_directory_that_is_a_file(tmp_path: Path) -> None:
    """Goal: a typing mistake in base-dir. How: a file in its place."""
    node = NodeProcess(tmp_path, "lost")
    node.data.write_text("not a directory")
    assert str(node.data) in refused(node)
    assert node.data.read_text() == "not a directory"


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """A node that has joined a cluster and has stopped."""
    keys = ['cluster-name = "mine"', "default-num-partitions = 1"]
    node = NodeProcess(tmp_path_factory.mktemp("stopped"), "owner", keys)
    try:
        node.start().wait_ready()
        assert node.terminate().code == 0
        yield node
    finally:
        end([node])


def contents(directory: Path) -> dict[str, bytes]:
    """Every file below, less the lock, which is only claimed."""
    files = (path for path in directory.rglob("*") if path.is_file() and path.name != ".lock")
    return {str(path.relative_to(directory)): path.read_bytes() for path in files}


@pytest.mark.slow
def test_a_directory_of_another_cluster(stopped: NodeProcess) -> None:
    """Goal: data never moves between clusters. How: another name over the same directory."""
    before = contents(stopped.data)
    other = NodeProcess(stopped.directory, stopped.name, ['cluster-name = "theirs"'])
    line = refused(other)
    assert "belongs to cluster 'mine'" in line
    assert "cluster-name" in line
    assert contents(stopped.data) == before


def test_a_directory_of_another_node(stopped: NodeProcess, tmp_path: Path) -> None:
    """Goal: promises of one node are not kept by another. How: its directory under a new name."""
    node = NodeProcess(tmp_path, "thief", stopped.keys)
    node.data.mkdir()
    (node.data / "thief").symlink_to(stopped.data / stopped.name)
    before = contents(stopped.data)
    line = refused(node)
    assert "belongs to node 'owner'" in line
    assert "node-name" in line
    assert contents(stopped.data) == before


@pytest.mark.slow
def test_a_broken_marker(stopped: NodeProcess, tmp_path: Path) -> None:
    """Goal: an unreadable marker does not count as absent. How: garbage in its place."""
    node = NodeProcess(tmp_path, "broken")
    (node.data / "broken").mkdir(parents=True)
    (node.data / "broken" / ".cluster-marker").write_bytes(b"\x00garbage")
    assert ".cluster-marker" in refused(node)


@pytest.mark.slow_after(1)
@pytest.mark.parametrize(
    ("fields", "needed"),
    [
        ({"format": 99, "release": "9.1.0"}, "restate-node 9.1.0 or newer"),
        ({"min_forward_compatible_version": "98.0.0"}, "releases from 98.0.0 on"),
    ],
)
def test_a_directory_of_a_later_release(
    stopped: NodeProcess, tmp_path: Path, fields: dict[str, object], needed: str
) -> None:
    """Goal: a way back changes no data and names the release to use. How: its marker says more."""
    node = NodeProcess(tmp_path, stopped.name, stopped.keys)
    shutil.copytree(stopped.data, node.data, dirs_exist_ok=True)
    marker = node.data / stopped.name / ".cluster-marker"
    marker.write_text(json.dumps(json.loads(marker.read_text("utf-8")) | fields), "utf-8")
    before = contents(node.data)
    assert needed in refused(node)
    assert contents(node.data) == before


MARKER_OF_RESTATE = (
    '{"cluster_name":"localcluster","cluster_fingerprint":4989210178335055056,'
    '"max_version":"1.7.12","current_version":"1.7.12","min_forward_compatible_version":"1.6.0",'
    '"is_provisioned":true,"use_multi_db_layout":false}'
)


@pytest.mark.slow_after(1)
@pytest.mark.parametrize("name", [".cluster-marker", "db/CURRENT"])
def test_a_directory_of_restates_own_server(tmp_path: Path, name: str) -> None:
    """Goal: a user who only swaps the image learns how to move. How: files of that server."""
    node = NodeProcess(tmp_path, "swapped")
    file = node.data / "swapped" / name
    file.parent.mkdir(parents=True)
    file.write_text(MARKER_OF_RESTATE, encoding="utf-8")
    before = contents(node.data)
    line = refused(node)
    assert str(node.data / "swapped") in line
    assert "Restate's own server" in line and "docs coming-from-restate" in line
    assert contents(node.data) == before


@pytest.mark.slow
def test_our_data_opens_after_restates_server_has_replaced_the_marker(tmp_path: Path) -> None:
    """Goal: one start of the wrong image does not lock an operator out. How: write the marker as
    that server does before it stops."""
    node = NodeProcess(tmp_path, "ours", ["default-num-partitions = 1"])
    file = node.data / "ours" / ".cluster-marker"
    try:
        node.start().wait_ready().terminate()
        ours = json.loads(file.read_text())
        fingerprint = {"cluster_fingerprint": ours["cluster_fingerprint"]}
        file.write_text(json.dumps(json.loads(MARKER_OF_RESTATE) | fingerprint))
        node.start().wait_ready()
    finally:
        end([node])
    assert json.loads(file.read_text()) == ours
