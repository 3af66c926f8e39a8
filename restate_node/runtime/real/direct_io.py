"""Whether files in a directory can be written past the page cache.

That saves the kernel a page and a copy for each block. RocksDB has no fallback: on a file system
without direct I/O, its first flush fails. So `disk` tries one block before it opens a store.

The log store writes in this way, which leaves the page cache to the partition stores. The price: a
replica that is far behind reads its records from the disk, and a saturated disk takes somewhat
fewer appends. `log-server.rocksdb-disable-direct-io-for-flush-and-compactions` switches it off.
"""

from __future__ import annotations

import mmap
import os
import resource
import sys
from pathlib import Path

import structlog

logger = structlog.get_logger(__name__)


def supports_direct_io(directory: Path) -> bool:
    """Whether the directory allows direct I/O. False in case of doubt, such as on a full disk; on
    Linux, the log then has the reason. Leaves no file, even after a crash.
    """
    if sys.platform != "linux":
        return False
    try:
        _write_block(directory, os.O_TMPFILE | os.O_DIRECT)
    except OSError as error:
        reason = error.strerror or str(error)
        logger.info("direct I/O is not used", store=directory.name, reason=reason)
        return False
    return True


def _write_block(directory: Path, flags: int) -> None:
    if resource.getrlimit(resource.RLIMIT_FSIZE)[0] != resource.RLIM_INFINITY:
        # At this limit a direct write can fail as invalid, instead of as too large.
        raise OSError("`ulimit -f` limits the size of files")
    descriptor = os.open(directory, os.O_WRONLY | flags, 0o600)
    with open(descriptor, "wb", buffering=0) as file, mmap.mmap(-1, mmap.PAGESIZE) as aligned:
        if file.write(aligned) != len(aligned):
            raise OSError("only a part of a block was written")
