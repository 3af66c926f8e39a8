"""Resident memory moves into huge pages, and no other memory becomes resident."""

from __future__ import annotations

import asyncio
import platform
import re
import subprocess
import sys
from pathlib import Path

import pytest

from restate_node.node.process import setup as process_setup
from restate_node.node.reloading.live_settings import LiveSettings
from restate_node.node.serving.port_security import PortSecurity
from restate_node.runtime.meters import Meters
from restate_node.runtime.real.clock import RealClock
from restate_node.runtime.real.host.huge_pages import SETTINGS, are_allowed, blocks_of
from restate_node.runtime.task_center import TaskCenter
from restate_node.types.options.node import NodeOptions

MEBIBYTE_KB = 1024
COLLAPSE = """
import mmap, re
from pathlib import Path
from restate_node.node.process import setup as process_setup
from restate_node.node.reloading.live_settings import LiveSettings
from restate_node.node.serving.port_security import PortSecurity
from restate_node.runtime.meters import Meters
from restate_node.runtime.real.clock import RealClock
from restate_node.runtime.task_center import TaskCenter
from restate_node.types.options.node import NodeOptions
from restate_node.runtime.real.host.huge_pages import collapse

def touched(mebibytes, step):
    block = mmap.mmap(-1, mebibytes << 20, mmap.MAP_PRIVATE)
    block[::step] = b"x" * (len(block) // step)
    return block

def show():
    usage = Path("/proc/self/smaps_rollup").read_text()
    print(*re.findall(r"(?m)^(?:Rss|AnonHugePages): +(\\d+)", usage))

dense, sparse = touched(16, 4096), touched(64, 8192)
show()
collapse()
show()
"""


@pytest.mark.parametrize(
    ("line", "blocks"),
    [
        ("00200000-00600000 rw-p 00000000 00:00 0", [0x200000, 0x400000]),
        ("00201000-007ff000 rw-p 00000000 00:00 0   [heap]", [0x400000]),
        ("00201000-00401000 rw-p 00000000 00:00 0", []),
        ("00200000-00600000 ---p 00000000 00:00 0", []),
        ("00200000-00600000 rw-s 00000000 00:00 0", []),
        ("00200000-00600000 rw-p 00000000 00:00 0   [stack]", []),
        ("00200000-00600000 rw-p 00000000 fe:00 7   /my files/a.so", []),
        ("00200000-00600000 rw-p 00000000 fe:00 7   /two\u2028lines", []),
    ],
)
def test_only_whole_blocks_of_private_memory_count(line: str, blocks: list[int]) -> None:
    """Goal: files, stacks and reserved addresses stay as they are. How: a table."""
    assert list(blocks_of(f"{line}\n".encode())) == blocks


@pytest.mark.parametrize(
    ("enabled", "size_bytes", "expected"),
    [
        ("always [madvise] never", 2 << 20, True),
        ("[always] madvise never", 2 << 20, True),
        ("always madvise [never]", 2 << 20, False),
        ("[always] madvise never", 512 << 20, False),
    ],
)
def test_the_settings_of_the_kernel_hold(
    tmp_path: Path, enabled: str, size_bytes: int, expected: bool
) -> None:
    """Goal: an operator can switch huge pages off. How: a table of the kernel's files."""
    assert not are_allowed(tmp_path)
    (tmp_path / "enabled").write_text(f"{enabled}\n")
    (tmp_path / "hpage_pmd_size").write_text(f"{size_bytes}\n")
    assert are_allowed(tmp_path) is expected


@pytest.mark.parametrize("is_on", [True, False])
async def test_the_option_decides(is_on: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: `huge-pages = false` moves nothing. How: look whether a process begins to."""
    begun, serving = [], asyncio.Event()

    def keep(event: asyncio.Event):
        begun.append(event)
        return event.wait()

    monkeypatch.setattr(process_setup, "keep_in_huge_pages", keep)
    options, tasks, meters = NodeOptions(huge_pages=is_on), TaskCenter(), Meters()
    live, security = LiveSettings(options, RealClock(), meters), PortSecurity(options)
    process_setup.watch_process(tasks, meters, live, security, 1 << 40, serving).stop()
    await asyncio.sleep(0)
    await tasks.stop(timeout_s=30)
    assert bool(begun) is is_on


def are_given_on_request() -> bool:
    release = [int(number) for number in re.findall(r"\d+", platform.release())]
    return are_allowed() and release >= [6, 1] and "[madvise]" in (SETTINGS / "enabled").read_text()


@pytest.mark.skipif(not are_given_on_request(), reason="needs Linux 6.1 with the setting madvise")
def test_huge_pages_take_no_further_memory() -> None:
    """Goal: a dense block moves, and a sparse one does not. How: the counts of the kernel."""
    counts = subprocess.check_output([sys.executable, "-c", COLLAPSE]).split()
    resident_kb, huge_kb, later_resident_kb, later_huge_kb = map(int, counts)
    assert later_huge_kb > huge_kb
    assert later_resident_kb - resident_kb < 4 * MEBIBYTE_KB
