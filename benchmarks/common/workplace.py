"""Where a benchmark works: a directory of its own, that is gone afterwards unless it is to stay."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path


@contextmanager
def workplace(name: str, wanted: Path | None, *, keep: bool) -> Iterator[Path]:
    """The absolute path of `wanted`, or of a new directory. With `keep` it stays, and people learn
    where it is. It removes only what it has created: if `wanted` exists, a new directory in it.
    """
    if wanted is None or (wanted.resolve().exists() and not keep):
        wanted = Path(tempfile.mkdtemp(prefix=f"{name}-benchmark-", dir=wanted))
    directory = wanted.absolute()
    directory.mkdir(parents=True, exist_ok=True)
    try:
        yield directory
    finally:
        if keep:
            print(f"data kept in {directory}", file=sys.stderr)
        else:
            shutil.rmtree(directory, ignore_errors=True)


def disk_bytes(directory: Path) -> int:
    """The space that the files below a directory take, while others change them."""
    blocks = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with suppress(FileNotFoundError):
                blocks += Path(parent, name).lstat().st_blocks
    return blocks * 512
