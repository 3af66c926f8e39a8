"""Other systems than Linux, as far as Linux can play them."""

from __future__ import annotations

import resource
from pathlib import Path

import pytest

from restate_node.runtime.real.host import open_files
from tests.conventions.sources import ROOT
from tests.process.node_processes import NodeProcess, end, eventually, run

pytestmark = [pytest.mark.process, pytest.mark.medium]

AS_ON_MACOS = """
import os, socket, sys, time
for module, names in {
    os: "posix_fallocate posix_fadvise fdatasync sched_getaffinity memfd_create O_DIRECT O_TMPFILE "
        "copy_file_range splice eventfd pidfd_open",
    socket: "TCP_KEEPIDLE TCP_USER_TIMEOUT TCP_CORK TCP_QUICKACK",
    time: "pthread_getcpuclockid",
}.items():
    for name in names.split():
        vars(module).pop(name, None)
import asyncio, ctypes, sysconfig, urllib.request, uuid
sysconfig.get_config_vars()
os.process_cpu_count = os.cpu_count
sys.platform = "darwin"
"""
NODE = "from restate_node.__main__ import main; sys.exit(main())"
AS_ON_WINDOWS = """
import asyncio, signal, subprocess, sys, sysconfig, typer
sysconfig.get_config_vars()
from restate_node.{}.__main__ import main
del signal.SIGHUP, signal.pthread_sigmask
sys.modules.update(fcntl=None, resource=None)
sys.platform = "win32"
sys.exit(main())
"""


@pytest.mark.slow
def test_snapshots_and_backups_without_the_calls_of_linux(tmp_path: Path) -> None:
    """Goal: both work on macOS. How: a node whose modules lack what they lack there."""
    (tmp_path / "snapshots").mkdir()
    keys = [
        "default-num-partitions = 1",
        f'worker.snapshots.destination = "file://{tmp_path}/snapshots"',
        f'backup.destination = "file://{tmp_path}/backup"',
    ]
    node = NodeProcess(tmp_path, "n1", keys, program=("python", "-c", AS_ON_MACOS + NODE))
    try:
        node.start().wait_ready()
        eventually(lambda: "full backup taken" in node.log.read_text(), 60, "a backup", [node])
        assert node.ctl("snapshots", "create", "0").code == 0
        assert list(tmp_path.glob("snapshots/0/latest.json"))
    finally:
        end([node])


def test_the_path_of_a_socket_fits_macos() -> None:
    """Goal: a node in the directory of `mktemp -d` starts there. How: paths at the limit."""
    program = f"""{AS_ON_MACOS}
import contextlib, pathlib
from restate_node.node.process.addresses import socket_directory
with contextlib.ExitStack() as resources:
    for path_bytes in (103, 104):
        directory = pathlib.Path("/".ljust(path_bytes - len("/ingress.sock"), "d"))
        print(socket_directory(directory, resources) == directory)
"""
    outcome = run(["python", "-c", program])
    assert outcome.out.split() == ["True", "False"], outcome


def test_the_benchmark_measures_the_disk_of_macos(tmp_path: Path) -> None:
    """Goal: `make bench` needs no fdatasync."""
    program = f"""{AS_ON_MACOS}
import pathlib
sys.path.insert(0, "{ROOT}")
from benchmarks.append.raw_sync import measure_raw_sync
measure_raw_sync(pathlib.Path("{tmp_path}"), 64, 0.01)
"""
    outcome = run(["python", "-c", program])
    assert outcome.code == 0, outcome


def test_the_limit_of_files_that_macos_allows(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: a refused limit does not stop the start. How: no hard limit, but a hidden one."""
    limits = [(256, resource.RLIM_INFINITY)]

    def set_limit(_: int, wanted: tuple[int, int]) -> None:
        if wanted[0] > 24_576:
            raise ValueError("current limit exceeds maximum limit")
        limits.append(wanted)

    monkeypatch.setattr(resource, "getrlimit", lambda _: limits[-1])
    monkeypatch.setattr(resource, "setrlimit", set_limit)
    open_files.raise_open_files()
    assert open_files.open_files_max() == 10_240


def test_windows_runs_restatectl() -> None:
    """Goal: no import of all commands needs Unix. How: take away what Windows lacks."""
    assert run(["python", "-c", AS_ON_WINDOWS.format("tools.ctl"), "status", "--help"]).code == 0


@pytest.mark.parametrize(
    ("program", "words"), [("node", ""), ("tools.ctl", "tokens list --file f")]
)
def test_windows_gets_one_line(program: str, words: str) -> None:
    """Goal: advice instead of a stack trace. How: take away what Windows lacks."""
    assert (
        "use WSL" in run(["python", "-c", AS_ON_WINDOWS.format(program), *words.split()]).refused()
    )
