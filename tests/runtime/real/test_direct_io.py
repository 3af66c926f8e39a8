"""The log store uses direct I/O only where it works, and its files are the same without it."""

from __future__ import annotations

import errno
import os
import random
import resource
import sys
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from restate_node.roles.log_server.log_store import DATA, STORE_OPTIONS
from restate_node.runtime.real.direct_io import supports_direct_io
from restate_node.runtime.real.disk import RealDisk


def uses_direct_io(store: Path) -> bool:
    newest = max(store.glob("OPTIONS-*"))
    return "use_direct_io_for_flush_and_compaction=true" in newest.read_text()


async def test_a_store_keeps_its_rows_when_the_option_changes(tmp_path: Path) -> None:
    """Goal: rows of any length survive flushes and compactions of both kinds."""
    rows: dict[bytes, bytes] = {}
    for start, direct_io in enumerate((False, True, False, True)):
        store = RealDisk(tmp_path, direct_io=direct_io).open_store("log", STORE_OPTIONS)
        assert uses_direct_io(tmp_path / "log") == (direct_io and supports_direct_io(tmp_path))
        batch = store.batch()
        for size in (1, 4095, 4096, 16_385, 1_100_001):
            key = b"%d/%d" % (size, start)
            rows[key] = random.Random(key).randbytes(size)
            batch.put(DATA, key, rows[key])
        store.write(batch)
        await store.flush()
        await store.compact()
        assert dict(store.scan(DATA, b"", b"\xff", rows_max=99, bytes_max=1 << 30)) == rows
        await store.close()


@pytest.mark.parametrize("code", [errno.EINVAL, errno.EOPNOTSUPP, errno.ENOSPC])
async def test_a_refusal_means_the_page_cache(tmp_path: Path, monkeypatch, code: int) -> None:
    """Goal: the store opens on a file system without direct I/O, and on a full one."""
    real_open = os.open

    def refusing(path, flags, *rest, **named):
        if flags & getattr(os, "O_DIRECT", 0):
            raise OSError(code, os.strerror(code))
        return real_open(path, flags, *rest, **named)

    monkeypatch.setattr(os, "open", refusing)
    with capture_logs() as lines:
        await RealDisk(tmp_path).open_store("log", STORE_OPTIONS).close()
    assert not uses_direct_io(tmp_path / "log")
    reasons = [line["reason"] for line in lines if line["event"] == "direct I/O is not used"]
    assert reasons == ([os.strerror(code)] if sys.platform == "linux" else [])


def test_a_limit_of_the_file_size_means_the_page_cache(tmp_path: Path, monkeypatch) -> None:
    """Goal: `ulimit -f` still looks like a full disk, for which the log server waits."""
    monkeypatch.setattr(resource, "getrlimit", lambda _: (1 << 30, 1 << 30))
    assert not supports_direct_io(tmp_path)


def test_the_trial_leaves_no_file(tmp_path: Path) -> None:
    """Goal: a new store finds its directory empty. It takes any file for a remnant of its data."""
    supports_direct_io(tmp_path)
    assert list(tmp_path.iterdir()) == []
