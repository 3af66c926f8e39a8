"""The launcher of three nodes: its commands, its message when a node exits, and its shutdown."""

from __future__ import annotations

import re
import signal
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

from restate_node.node.config.loading import ConfigError
from restate_node.node.local_cluster import (
    LocalNode,
    NodeProcess,
    ending,
    local_nodes,
    start,
    stop,
    watch,
)
from tests.ports import HOST, free_ports
from tests.process.node_processes import ctl, eventually, guarded

CONFIG = Path(__file__).parents[2] / "config" / "three-nodes"
PAUSES = "import signal; signal.pause()"
IGNORES = (
    "import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN);"
    "print('deaf', flush=True); signal.pause()"
)


def member(directory: Path, name: str, program: str) -> LocalNode:
    """A line of Python in place of a node."""
    return LocalNode(name, (sys.executable, "-c", program), "nowhere", directory / f"{name}.log")


def test_members_are_the_files(tmp_path: Path) -> None:
    """Goal: three nodes with ports and logs of their own. How: read the shipped directory."""
    found = local_nodes(CONFIG, tmp_path)
    assert [one.name for one in found] == ["node-1", "node-2", "node-3"]
    assert len({one.addresses for one in found}) == len({one.log for one in found}) == 3
    assert all(str(tmp_path) in one.command for one in found)


def test_an_empty_directory_is_refused(tmp_path: Path) -> None:
    """Goal: a wrong directory is said, not started. How: a directory without files."""
    with pytest.raises(ConfigError, match="--config"):
        local_nodes(tmp_path, tmp_path)


def test_one_ends_and_the_others_go_on(tmp_path: Path) -> None:
    """Goal: each end is reported once, with its cause. How: one exits, then the other is killed."""
    refuses = "print('too old'); print('port in use'); exit(3)"
    children = start([member(tmp_path, "a", refuses), member(tmp_path, "b", PAUSES)])
    said: list[str] = []

    def ended(child: NodeProcess) -> None:
        said.append(ending(child).splitlines()[0].replace(str(tmp_path), "logs"))
        children[1].process.kill()

    try:
        watch(children, ended)
    finally:
        stop(children)
    assert said == [
        "a ended with code 3 (logs/a.log: port in use)",
        "b was ended by SIGKILL (logs/b.log: empty)",
    ]


@pytest.mark.parametrize(
    ("base", "advice"),
    [("cluster-data", "again: make node N=2"), ("elsewhere", "node-2.toml --base-dir elsewhere")],
)
def test_the_advice_starts_the_same_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, base: str, advice: str
) -> None:
    """Goal: the README's command, unless it would use other data. How: a killed node-2."""
    monkeypatch.chdir(tmp_path)
    Path("config").symlink_to(CONFIG.parent)
    node = local_nodes(Path("config/three-nodes"), Path(base))[1]
    node.log.parent.mkdir()
    node.log.touch()
    assert ending(NodeProcess(node, SimpleNamespace(returncode=-signal.SIGKILL))).endswith(advice)


def test_stop_asks_first(tmp_path: Path) -> None:
    """Goal: an orderly end. How: a child that waits for a signal."""
    children = start([member(tmp_path, "a", PAUSES)])
    stop(children)
    assert children[0].process.returncode == -signal.SIGTERM


def test_stop_kills_who_does_not_listen(tmp_path: Path) -> None:
    """Goal: nothing is left behind. How: a child that ignores SIGTERM, once it says it does."""
    children = start([member(tmp_path, "a", IGNORES)])
    try:
        while not children[0].node.log.read_text():
            assert children[0].process.poll() is None
        stop(children, within_s=0.01)
    finally:
        children[0].process.kill()
    assert children[0].process.returncode == -signal.SIGKILL


def test_what_they_print_is_kept(tmp_path: Path) -> None:
    """Goal: the log of an earlier process survives. How: start the same node twice."""
    for _ in range(2):
        watch(start([member(tmp_path, "a", "print('here')")]), lambda child: None)
    assert (tmp_path / "a.log").read_text() == "here\nhere\n"


@pytest.mark.medium
@pytest.mark.process
def test_the_shipped_files_form_a_cluster(tmp_path: Path) -> None:
    """Goal: `make cluster` starts three voters, prints their process ids, and leaves none behind.
    How: its command, with the shipped files on free ports.
    """
    texts = {file.name: file.read_text() for file in CONFIG.glob("*.toml")}
    fixed = set(re.findall(r"\d{4,5}", "".join(texts.values())))
    ports = dict(zip(fixed, map(str, free_ports(len(fixed))), strict=True))
    for name, text in texts.items():
        (tmp_path / name).write_text(re.sub(r"\d{4,5}", lambda port: ports[port[0]], text))
    flags = "--config", str(tmp_path), "--base-dir", str(tmp_path)
    command = guarded([sys.executable, "-m", "restate_node.node.local_cluster", *flags])
    status = "--address", f"{HOST}:{ports['5122']}", "status"
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as launcher:
        try:
            nodes = [psutil.Process(int(launcher.stdout.readline().split()[2])) for _ in texts]
            eventually(lambda: ctl(status).out.count("Member") == 3, 180, "three voters")
        finally:
            launcher.terminate()
            launcher.communicate()
    assert launcher.returncode == 0 and not any(node.is_running() for node in nodes)
