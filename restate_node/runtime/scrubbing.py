"""Reads all rows of a store slowly, to find corruption while other nodes still have sound copies.

The reads pass the caches of the store and of the operating system: a sound copy in memory would
hide a corrupted one on the disk. The pause after each page grows with the time that the page took.
So the cost is the same share of a core on any machine, and a slow disk gets fewer reads.

Log servers and workers each scrub one store at a time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from restate_node.runtime.ports import Clock, KeyValueStore

BUSY_SHARE: Final = 0.0075
"""The share of a core that one scrubber uses. Both scrubbers of a node together stay below 2 %."""
PAGE_ROWS_MAX: Final = 1024
PAGE_BYTES_MAX: Final = 512 * 1024
PAUSE_S_MIN: Final = 0.02
PAUSE_S_MAX: Final = 3.0
"""The longest pause after a page. A page also takes long when the process was not running."""
_LAST_KEY: Final = b"\xff" * 16


async def scrub(
    store: KeyValueStore,
    family: str,
    clock: Clock,
    check: Callable[[bytes, bytes], object] = lambda _key, _value: None,
) -> None:
    """Pass each row of a family to `check`. Raises StoreCorrupted, StoreError."""
    await store.drop_cache()
    start = b""
    while True:
        began_s = clock.monotonic()
        rows = store.scan(
            family, start, _LAST_KEY, rows_max=PAGE_ROWS_MAX, bytes_max=PAGE_BYTES_MAX, cached=False
        )
        if not rows:
            return
        for key, value in rows:
            check(key, value)
        start = rows[-1][0] + b"\x00"
        rows.clear()
        pause_s = (clock.monotonic() - began_s) / BUSY_SHARE
        await asyncio.sleep(min(max(pause_s, PAUSE_S_MIN), PAUSE_S_MAX))
