"""Checks the files of a store before RocksDB opens them.

RocksDB deletes every file that its manifest does not name. So it destroys a store when it believes
the wrong manifest, and reports no error:

    CURRENT is missing       it creates an empty database among the files
    the manifest is cut      it takes that for a crash during an append, and opens an earlier state

So a database is created only in a directory without data. And the file SYNCED-MANIFEST has the
length that the manifest had when it was synced: a shorter one was cut.

Driven by `store`. All functions block, and raise OSError.
"""

from __future__ import annotations

import os
import re
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from restate_node.runtime.ports import StoreCorrupted

CURRENT: Final = "CURRENT"
SYNCED_MANIFEST: Final = "SYNCED-MANIFEST"
KEPT_SUFFIX: Final = ".damaged"
_WITHOUT_DATA: Final = re.compile(
    r"LOCK|LOG(\.old\.\d+)?|IDENTITY|MANIFEST-000001|\d+\.dbtmp|rocksdict-config\.json"
    r"|lost\+found|\..*"
)
"""What an interrupted creation leaves, and what file systems put into an empty directory."""
_MANIFEST: Final = re.compile(rb"MANIFEST-\d+\n")


def check_files(directory: Path) -> None:
    """Check the files of a store. Raises StoreCorrupted if opening would delete data."""
    doing = f"open store {directory.name}"
    names = sorted(os.listdir(directory)) if directory.is_dir() else []
    if CURRENT not in names:
        if found := [name for name in names if not _WITHOUT_DATA.fullmatch(name)]:
            raise StoreCorrupted(f"{doing}: its file {CURRENT} is missing, but it has {found[0]}")
        return
    if (manifest := _manifest(directory)) is None:
        raise StoreCorrupted(f"{doing}: its file {CURRENT} is damaged")
    if manifest.name not in names:
        raise StoreCorrupted(f"{doing}: its file {manifest.name} is missing")
    if (size_bytes := manifest.stat().st_size) < (synced_bytes := _synced_bytes(manifest)):
        raise StoreCorrupted(
            f"{doing}: its file {manifest.name} was cut from {synced_bytes} to {size_bytes} bytes"
        )


def note_manifest(directory: Path) -> None:
    """Record the length of the manifest. If that fails, an earlier and lower length stays."""
    with suppress(OSError):
        if (manifest := _manifest(directory)) is None:
            return
        with manifest.open("rb") as file:
            size_bytes = os.fstat(file.fileno()).st_size
            if size_bytes <= _synced_bytes(manifest):
                return
            os.fsync(file.fileno())
        beside = directory / f".{SYNCED_MANIFEST}.new"
        beside.write_text(f"{manifest.name} {size_bytes}\n")
        beside.replace(directory / SYNCED_MANIFEST)


def drop_cache(directory: Path) -> None:
    """Remove sorted files and blob files from the cache of the operating system, if it can."""
    if sys.platform == "darwin" or not hasattr(os, "posix_fadvise"):
        return
    for table in (*directory.glob("*.sst"), *directory.glob("*.blob")):
        with suppress(OSError), table.open("rb") as file:  # a compaction may have deleted it
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def keep_logs(directory: Path) -> list[Path]:
    """Hard-link each write-ahead log under a name that RocksDB ignores. Returns the new paths."""
    kept: list[Path] = []
    for log in directory.glob("*.log"):
        with suppress(OSError):  # it has that name already, or the file system has no links
            os.link(log, second := log.with_name(log.name + KEPT_SUFFIX))
            kept.append(second)
    return kept


def _manifest(directory: Path) -> Path | None:
    named = (directory / CURRENT).read_bytes()
    return directory / named.decode().strip() if _MANIFEST.fullmatch(named) else None


def _synced_bytes(manifest: Path) -> int:
    """The synced size of the manifest; 0 if its record is missing, unreadable or outdated."""
    try:
        name, size_bytes = manifest.with_name(SYNCED_MANIFEST).read_text().split()
        return int(size_bytes) if name == manifest.name else 0
    except (FileNotFoundError, ValueError):
        return 0
