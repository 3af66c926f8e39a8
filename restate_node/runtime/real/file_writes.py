"""Creates directories durably, and writes files in calls of at most `WRITE_BYTES_MAX`.

For a call of 2 MiB a file system with large folios (ext4 since Linux 6.16, xfs) takes 2 MiB of
memory in one block, and blocks of that size are what the kernel of a virtual machine gives back to
its host while they are free: each must be had from there again. Measured on ext4, Linux 6.18, for a
gibibyte by three threads:

    bytes per call            2 MiB    1 MiB    512 KiB      256 KiB and less
    seconds of system time    2.2      0.9      0.5 to 1.6   0.5

The pieces themselves may be larger: reading costs the same at every size, and after each piece a
thread may rest for the sake of appends.

Used by both ends of a transfer, `disk` and `objects.file`.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from restate_node.runtime.ports import Piece

WRITE_BYTES_MAX: Final = 256 * 1024


def write_piece(descriptor: int, piece: Piece) -> None:
    """Write all data. Blocks. Raises OSError, after which a part may be written."""
    remaining = memoryview(piece)
    while remaining:
        remaining = remaining[os.write(descriptor, remaining[:WRITE_BYTES_MAX]) :]


def make_directory(directory: Path) -> None:
    """Create the directory and its parents, each durable in the directory above it."""
    missing = [folder for folder in (directory, *directory.parents) if not folder.exists()]
    for folder in reversed(missing):
        folder.mkdir(exist_ok=True)
        sync_directory(folder.parent)


def sync_directory(directory: Path) -> None:
    """Make the names in a directory durable."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
