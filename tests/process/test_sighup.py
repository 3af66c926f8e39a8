"""SIGHUP reloads a node, also one that starts. A node greets its terminal, and ends with it."""

from __future__ import annotations

import os
import pty
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from threading import Event, Thread

import psutil
import pytest

from restate_node.node.reloading.sighup import APART_S_MAX
from tests.access.guarded_node import logged, wait_for_line
from tests.process.node_processes import (
    WITH_SECRET,
    NodeProcess,
    end,
    eventually,
    guarded,
    http,
)

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(sys.platform != "linux", reason="reads /proc, and runs members"),
    pytest.mark.medium,
]

TAKES_THE_TERMINAL = (
    "import fcntl, os, signal, sys, termios; fcntl.ioctl(0, termios.TIOCSCTTY, 0);"
    "signal.signal(signal.SIGHUP, getattr(signal, sys.argv[1]));"
    "os.execv(sys.argv[2], sys.argv[2:])"
)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[NodeProcess]:
    node = NodeProcess(tmp_path, "n1", ["default-num-partitions = 1"])
    yield node
    end([node])


def holds_hangups(pid: int) -> bool:
    blocked = Path(f"/proc/{pid}/status").read_text().partition("SigBlk:")[2].split()[0]
    return bool(int(blocked, 16) >> (signal.SIGHUP - 1) & 1)


def start_in_terminal(node: NodeProcess, handler: str, *, logs_there: bool) -> int:
    """Start it as the leader of a session. Returns the end that a terminal emulator has."""
    node.write_config()
    near, far = pty.openpty()
    command = guarded(["restate-node", "--config", str(node.config)])
    with node.log.open("ab") as log:
        node.process = subprocess.Popen(
            [sys.executable, "-c", TAKES_THE_TERMINAL, handler, *command],
            stdin=far,
            stdout=far if logs_there else log,
            stderr=far if logs_there else log,
            start_new_session=True,
            env=os.environ | node.variables,
        )
    os.close(far)
    eventually(lambda: serves(node), 60, "it serves", [node])
    return near


def serves(node: NodeProcess) -> bool:
    return http(f"{node.ingress}/restate/health")[0] == 200


@pytest.mark.slow
def test_a_start_on_a_terminal_ends_with_a_summary(node: NodeProcess) -> None:
    """Goal: a newcomer sees where to go on. How: read the terminal, and follow what it says."""
    with open(start_in_terminal(node, "SIG_DFL", logs_there=True)) as terminal:
        next(line for line in terminal if line.endswith(" is ready.\n"))
        rows = dict(map(str.strip, next(terminal).split(":", 1)) for _ in range(4))
        assert http(rows["web UI"])[0] == http(f"{rows['ingress']}restate/health")[0] == 200
        assert rows["data"] == str(node.data / node.name)
        assert node.name in subprocess.check_output(rows["next"], shell=True, text=True)


def test_a_node_stops_with_its_terminal(node: NodeProcess) -> None:
    """Goal: also if its log goes to a file, and not for a plain SIGHUP. How: a pseudo-terminal."""
    terminal = start_in_terminal(node, "SIG_DFL", logs_there=False)
    node.running.send_signal(signal.SIGHUP)
    wait_for_line(node, "configuration reloaded")
    assert serves(node)
    os.close(terminal)
    assert node.ended() == 0
    assert logged(node, "stopped", "the terminal has closed")
    assert "web UI:" not in node.log.read_text()


@pytest.mark.slow
def test_a_log_without_a_terminal_does_not_spoil_the_stop(node: NodeProcess) -> None:
    """Goal: the exit code is 0. How: the log goes to the terminal that closes."""
    os.close(start_in_terminal(node, "SIG_DFL", logs_there=True))
    assert node.ended() == 0


@pytest.mark.slow
def test_a_node_under_nohup_outlives_its_terminal(node: NodeProcess) -> None:
    """Goal: it serves and reloads, although it cannot log. How: SIGHUP is ignored at its start."""
    node.variables = WITH_SECRET
    os.close(start_in_terminal(node, "SIG_IGN", logs_there=True))
    with pytest.raises(subprocess.TimeoutExpired):
        node.running.wait(APART_S_MAX + 1)
    node.tables = ['auth.mode = "require"', 'auth.networks.read = ["192.0.2.0/24"]']
    node.write_config()
    node.running.send_signal(signal.SIGHUP)
    eventually(lambda: http(f"{node.admin}/services")[0] == 401, 60, "it has reloaded")
    assert node.terminate().code == 0


@pytest.mark.slow
@pytest.mark.parametrize("members", [1, 2])
def test_hangups_during_the_start(node: NodeProcess, members: int) -> None:
    """Goal: no process ends, and the node reloads. How: signal all of them until it is ready."""
    node.keys = [*node.keys, f"members = {members}"]
    main, is_ready = psutil.Process(node.start().running.pid), Event()
    eventually(lambda: holds_hangups(main.pid), 60, "Python has started", [node])

    def keep_signalling() -> None:
        while not is_ready.wait(0.02):
            with suppress(psutil.NoSuchProcess):
                for process in (main, *main.children()):
                    process.send_signal(signal.SIGHUP)

    signalling = Thread(target=keep_signalling)
    signalling.start()
    try:
        node.wait_ready()
        eventually(lambda: len(logged(node, "member serves")) == members - 1, 60, "all", [node])
    finally:
        is_ready.set()
        signalling.join()
    assert logged(node, "configuration reloaded") and not logged(node, "WARN", "ended")
    assert node.terminate().code == 0
