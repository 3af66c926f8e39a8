"""The unit for systemd, and what a node tells its service manager."""

from __future__ import annotations

import os
import socket
import subprocess
from pathlib import Path

import pytest

from restate_node.node.config.loading import load_config
from restate_node.node.config.sources import read_text
from restate_node.runtime.real.host.systemd import SystemdNotifier
from tests.conventions.sources import ROOT
from tests.process.node_processes import PROGRAMS, NodeProcess, end, http

UNIT = ROOT / "config/systemd/restate-node.service"


@pytest.mark.medium
@pytest.mark.process
def test_a_node_reports_to_its_manager(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: it is ready only when it serves, feeds the watchdog all the time, and announces its
    stop. How: a socket in the role of systemd, and a node that waits to be provisioned.
    """
    node = NodeProcess(tmp_path, "n1", ["default-num-partitions = 1", "auto-provision = false"])
    name = f"restate-test-{node.fabric_port}"
    monkeypatch.setenv("NOTIFY_SOCKET", f"@{name}")
    monkeypatch.setenv("WATCHDOG_USEC", "2000000")

    def until(wanted: str) -> list[str]:
        lines: list[str] = []
        while wanted not in lines:
            assert len(lines) < 200, node.last_lines()
            lines += manager.recv(4096).decode().splitlines()
        return lines

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0{name}")
        manager.settimeout(60)
        try:
            node.start()
            assert "READY=1" not in [line for _ in range(3) for line in until("WATCHDOG=1")]
            assert node.ctl("provision").code == 0
            until("READY=1")
            assert http(f"{node.ingress}/restate/health")[0] == 200
            assert "STOPPING=1" not in until("WATCHDOG=1")
            node.running.terminate()
            until("STOPPING=1")
            assert node.ended() == 0
        finally:
            end([node])


def test_only_a_new_machine_gets_further_members() -> None:
    """Goal: a newer unit opens no port in an existing cluster. How: load the first file."""
    loaded = load_config(["--config", str(UNIT.with_name("node.toml"))], {}, read_text)
    assert loaded.options.members is None and loaded.warnings == ()
    assert "--members" not in UNIT.read_text() and "RESTATE_MEMBERS" not in UNIT.read_text()


def test_a_watchdog_is_for_one_process(tmp_path: Path) -> None:
    """Goal: inherited or odd variables, and a socket that is gone, do no harm. How: a table."""
    given = {"NOTIFY_SOCKET": str(tmp_path / "gone"), "WATCHDOG_USEC": "60000000"}
    changes = ({"WATCHDOG_PID": str(os.getpid())}, {"WATCHDOG_PID": "0"}, {"WATCHDOG_USEC": "soon"})
    managers = [SystemdNotifier(given | change) for change in changes]
    managers[0].notify("READY=1")
    assert [manager.watchdog_timeout_s for manager in managers] == [60, 0, 0]


@pytest.mark.slow
@pytest.mark.needs("systemd-analyze")
def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    """Goal: no key is wrong, and the unit is hardened. How: `systemd-analyze`, with the program of
    this installation.
    """
    unit = tmp_path / UNIT.name
    unit.write_text(UNIT.read_text().replace("/opt/restate-node/bin", str(PROGRAMS)))
    for check in (["verify"], ["security", "--offline=true", "--threshold=20"]):
        done = subprocess.run(["systemd-analyze", *check, unit], capture_output=True, text=True)
        assert (done.returncode, done.stderr) == (0, ""), done.stdout
