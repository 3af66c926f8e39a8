"""Moves the memory of a process into huge pages.

One call runs through hundreds of functions, whose code and objects lie on more pages than the
CPU can keep translations for. In a virtual machine each miss walks two page tables. With
pages of 2 MiB, a few dozen translations cover the interpreter's heap.

Databases usually avoid transparent huge pages: the kernel takes one for the first byte that is
touched, and may compact memory while the program waits. Neither happens here. Only blocks that are
resident anyway are moved, and a thread waits for the kernel. That needs `MADV_COLLAPSE` of Linux
6.1. Elsewhere, or where the operator has switched huge pages off, nothing changes.

Called by `node.process.setup`.
"""

from __future__ import annotations

import asyncio
import ctypes
import mmap
import os
from collections.abc import Iterator
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final

from restate_node.runtime.real.threads import finish_in_thread
from restate_node.types.backoff import Backoff

SETTINGS: Final = Path("/sys/kernel/mm/transparent_hugepage")
MADV_COLLAPSE: Final = 25
BLOCK_BYTES: Final = 2 * 1024 * 1024
RESIDENT_SHARE_MIN: Final = 0.9
PAGE_ENTRY_BYTES: Final = 8
PRESENT_BIT: Final = 63
PAUSES: Final = Backoff(first_s=1.0, longest_s=300.0)


async def keep_in_huge_pages(serving: asyncio.Event) -> None:
    """Periodically move new memory into huge pages, once `serving` is set.

    The pauses are short at first, when the heap grows most.
    """
    await serving.wait()
    with suppress(OSError):  # A sandbox hides the files of the process.
        for moves in count():
            await asyncio.sleep(PAUSES.exact_pause_s(moves))
            if are_allowed():
                await finish_in_thread(collapse)


def are_allowed(settings: Path = SETTINGS) -> bool:
    """Whether huge pages of 2 MiB are switched on. `MADV_COLLAPSE` would ignore `never`."""
    try:
        size_bytes = int((settings / "hpage_pmd_size").read_text())
        return size_bytes == BLOCK_BYTES and "[never]" not in (settings / "enabled").read_text()
    except (OSError, ValueError):
        return False


def blocks_of(maps: bytes) -> Iterator[int]:
    """Parse `/proc/self/maps`, and yield the address of each aligned block of private memory."""
    for line in maps.splitlines():
        addresses, access, _, _, _, *name = line.split()
        if access == b"rw-p" and name in ([], [b"[heap]"]):
            start, end = (int(address, 16) for address in addresses.split(b"-"))
            yield from range(start + -start % BLOCK_BYTES, end - BLOCK_BYTES + 1, BLOCK_BYTES)


def collapse() -> None:
    """Move the resident blocks of memory into huge pages. Raises OSError.

    The kernel refuses to move a block that was freed meanwhile.
    """
    advise = ctypes.CDLL(None).madvise
    maps = Path("/proc/self/maps").read_bytes()
    with open("/proc/self/pagemap", "rb", buffering=0) as pagemap:
        for address in blocks_of(maps):
            if _resident_share(pagemap.fileno(), address) >= RESIDENT_SHARE_MIN:
                advise(ctypes.c_void_p(address), ctypes.c_size_t(BLOCK_BYTES), MADV_COLLAPSE)


def _resident_share(pagemap: int, address: int) -> float:
    """The fraction of a memory block's pages that are resident.

    It reads `pagemap`, because a system call filter may forbid `mincore`.
    """
    first, pages = address // mmap.PAGESIZE, BLOCK_BYTES // mmap.PAGESIZE
    entries = os.pread(pagemap, pages * PAGE_ENTRY_BYTES, first * PAGE_ENTRY_BYTES)
    return sum(entry >> PRESENT_BIT for entry in memoryview(entries).cast("Q")) / pages
