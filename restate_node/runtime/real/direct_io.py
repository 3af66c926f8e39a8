"""Whether files in a directory can be written past the page cache.

That saves the kernel a page and a copy for each block. RocksDB has no fallback: on a file system
without direct I/O, its first flush fails. So `disk` tries one block before it opens a store.
"""

from __future__ import annotations

import mmap
import os
import resource
import sys
from pathlib import Path


def supports_direct_io(directory: Path) -> bool:
    """False in case of doubt, such as on a full disk. Leaves no file, even after a crash."""
    if sys.platform != "linux":
        return False
    if resource.getrlimit(resource.RLIMIT_FSIZE)[0] != resource.RLIM_INFINITY:
        return False  # At this limit a direct write can fail as invalid, instead of as too large.
    try:
        descriptor = os.open(directory, os.O_WRONLY | os.O_TMPFILE | os.O_DIRECT, 0o600)
        with open(descriptor, "wb", buffering=0) as file, mmap.mmap(-1, mmap.PAGESIZE) as aligned:
            return file.write(aligned) == len(aligned)
    except OSError:
        return False
