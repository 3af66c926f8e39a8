"""Tunes glibc's allocator for large messages.

glibc maps each block above 32 MiB anew and returns it after use, and buffers of messages that are
smaller grow beyond it. Linux then has to clear it page by page, again and again: that is three
quarters of the time that a value of 30 MB takes, and the event loop waits. Blocks of the heap are
used again.

It also makes a heap for each thread, up to eight for each CPU. Each heap reserves 64 MiB of
addresses, which count against `ulimit -v`, and keeps what its thread has freed. Threads of queries
and databases come and go, and usually wait for each other, so two heaps do.

Called by `node.process.setup`.
"""

from __future__ import annotations

import asyncio
import ctypes
from contextlib import suppress
from typing import Final

from restate_node.runtime.real.host.memory_limit import resident_bytes
from restate_node.runtime.real.threads import finish_in_thread

M_TRIM_THRESHOLD: Final = -1
M_MMAP_MAX: Final = -4
M_ARENA_MAX: Final = -8
HEAPS_MAX: Final = 2
POLL_S: Final = 5.0


def share_heaps() -> None:
    """Limit the number of heaps that threads started from now on share."""
    _set(M_ARENA_MAX, HEAPS_MAX)


def reuse_large_blocks(kept_bytes: int) -> None:
    """Make the allocator keep large freed blocks for reuse, in the whole process.

    Up to `kept_bytes` stay free at the end of the heap.
    """
    _set(M_MMAP_MAX, 0)
    _set(M_TRIM_THRESHOLD, kept_bytes)


async def return_unused(resident_bytes_max: int) -> None:
    """Regularly return free heap memory to the system while usage exceeds `resident_bytes_max`.

    glibc does not do that by itself if the free blocks lie between used ones. The processes that
    run SQL queries need this memory.
    """
    while True:
        await asyncio.sleep(POLL_S)
        if resident_bytes() > resident_bytes_max:
            await finish_in_thread(_trim)


def _trim() -> None:
    with suppress(AttributeError, OSError, TypeError):
        ctypes.CDLL(None).malloc_trim(0)


def _set(parameter: int, value: int) -> None:
    """Set an option of glibc. Has no effect with another C library."""
    with suppress(AttributeError, OSError, TypeError):
        ctypes.CDLL(None).mallopt(parameter, value)
