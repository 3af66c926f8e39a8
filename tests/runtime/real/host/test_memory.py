"""Memory for large messages is used again."""

from __future__ import annotations

import platform
import subprocess
import sys

import pytest

FAULTS = """
import resource
from restate_node.runtime.real.host.memory import reuse_large_blocks

if {reuse}:
    reuse_large_blocks(256 * 1024 * 1024)
for _ in range(20):
    b"x" * 40_000_000
print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt)
"""

THREADS = """
import threading
from pathlib import Path
from restate_node.runtime.real.host.memory import share_heaps

if {shared}:
    share_heaps()
everybody = threading.Barrier(9)

def work():
    block = b"x" * 10_000
    everybody.wait()
    everybody.wait()

threads = [threading.Thread(target=work) for _ in range(8)]
[thread.start() for thread in threads]
everybody.wait()
[size] = [line for line in Path("/proc/self/status").read_text().splitlines() if "VmSize" in line]
print(size.split()[1])
everybody.wait()
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="other C libraries are not asked")
def test_threads_share_heaps() -> None:
    """Goal: queries do not use up `ulimit -v`. How: the address space of processes with
    eight threads that each have some memory.
    """

    def address_space_mib(shared: bool) -> int:
        program = THREADS.format(shared=shared)
        return int(subprocess.check_output([sys.executable, "-c", program])) // 1024

    assert address_space_mib(shared=True) < address_space_mib(shared=False) - 256


@pytest.mark.medium
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="other C libraries are not asked")
def test_large_blocks_are_cleared_once() -> None:
    """Goal: Linux does not clear the pages of each large value anew. How: count page faults of
    two processes that take and return 40 MB twenty times.
    """

    def faults(reuse: bool) -> int:
        program = FAULTS.format(reuse=reuse)
        return int(subprocess.check_output([sys.executable, "-c", program]))

    assert faults(reuse=True) < faults(reuse=False) / 3


UNUSED = """
import asyncio
from restate_node.runtime.real.host import memory
from restate_node.runtime.real.host.memory_limit import resident_bytes

memory.POLL_S = 0.01
memory.reuse_large_blocks(1 << 30)

async def main():
    blocks = [b"x" * size for _ in range(100) for size in (1_000_000, 1_000)]
    del blocks[::2]
    before = resident_bytes()
    returning = asyncio.create_task(memory.return_unused(0))
    while resident_bytes() > before - 80_000_000:
        await asyncio.sleep(0.01)

asyncio.run(main())
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="other C libraries are not asked")
def test_free_blocks_between_others_are_returned() -> None:
    """Goal: queries get the memory that large messages have left. How: a process frees every
    second block, and waits until the system has most of them.
    """
    subprocess.run([sys.executable, "-c", UNUSED], check=True, timeout=60)
