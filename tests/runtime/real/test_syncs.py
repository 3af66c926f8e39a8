"""Each durable change of a file syncs what it must, in the right order.

A killed process keeps the kernel's cache, so no test of a crash notices a missing sync, and the
simulator replaces these calls. `rocksdb/test_store_syncs.py` covers those that RocksDB makes.
"""

from __future__ import annotations

import inspect
import os
import re
from pathlib import Path
from types import SimpleNamespace

import pytest

from restate_node.node.embedded.directory import make_durable
from restate_node.node.process import log_setup
from restate_node.runtime.log_queue import LogLine
from restate_node.runtime.ports import Unconditional
from restate_node.runtime.real import disk as real_disk
from restate_node.runtime.real.disk import RealDisk
from restate_node.runtime.real.objects.file import FileObjectStore
from restate_node.tools.ctl.edits.token_file import edited_tokens
from restate_node.types.cluster.access import tokens_text

NO_TOKENS = tokens_text([])


def described(root: Path, descriptor: int) -> str | None:
    """`file: content` or `directory/: names`, as they are now. None outside of the root."""
    found = os.fstat(descriptor)
    for path in (root, *sorted(root.rglob("*"))):
        if os.path.samestat(path.stat(), found):
            name = re.sub(r"\d+-[0-9a-f]{32}", "upload", str(path.relative_to(root)))
            if path.is_file():
                return f"{name}: {path.read_text()}"
            return f"{name}/: {' '.join(sorted(one.name for one in path.glob('[!.]*')))}"
    return None


async def write_pieces(root: Path) -> None:
    async def fill(write) -> None:
        write(b"new")

    await RealDisk(root).write_pieces("a/file", fill)


async def in_bucket(root: Path, change) -> None:
    store = FileObjectStore(root)
    await change(store)
    await store.close()


def edit_tokens(root: Path) -> None:
    (root / "a/file").write_text(NO_TOKENS)
    with edited_tokens(root / "a/file"):
        pass


def end_log(root: Path) -> None:
    """The standard error stream has not taken a record of the audit trail."""
    writer = SimpleNamespace(
        drain=lambda: False,
        stop=lambda: [LogLine("audit", is_audit=True)],
        count_dropped=list,
        dropped=0,
        take=lambda: None,
    )
    log_setup._end_log(writer, root / "unwritten")


CHANGES = {
    "a new data directory": (lambda root: RealDisk(root / "b/c"), ["./: a b", "b/: c"]),
    "a new embedded node": (lambda root: make_durable(root / "a/node"), ["a/: file", "./: a"]),
    "write_file": (
        lambda root: RealDisk(root).write_file("b/c", b"new"),
        ["./: a b", "b/.c.new: new", "b/: c"],
    ),
    "write_pieces": (write_pieces, ["a/.file.new: new", "a/: file"]),
    "remove_tree": (lambda root: RealDisk(root).remove_tree("a"), ["./: "]),
    "rename": (lambda root: RealDisk(root).rename("a/file", "b/c"), ["./: a b", "b/: c", "a/: "]),
    "the probe of the disk": (lambda root: RealDisk(root).probe(), [".lock: \n"]),
    "a new object": (
        lambda root: in_bucket(root, lambda store: store.put("b/c", b"new", Unconditional())),
        [".uploads/upload: new", "./: a b", "b/: c"],
    ),
    "a deleted object": (
        lambda root: in_bucket(root, lambda store: store.delete("a/file")),
        ["a/: "],
    ),
    "a file of tokens": (
        edit_tokens,
        [f"a/.file.new: {NO_TOKENS}", f"a/.file.old: {NO_TOKENS}", "a/: file"],
    ),
    "the rest of the audit trail": (end_log, ["unwritten: audit"]),
}


@pytest.mark.parametrize(("change", "expected"), CHANGES.values(), ids=CHANGES)
async def test_what_is_synced(tmp_path: Path, monkeypatch, change, expected: list[str]) -> None:
    """Goal: content is durable before it gets its name, and the name before the call returns. How:
    describe each file and directory at the moment of its sync.
    """
    (tmp_path / "a").mkdir()
    (tmp_path / "a/file").write_text("old")
    synced: list[str | None] = []

    def sync(descriptor: int) -> None:
        synced.append(described(tmp_path, descriptor))

    assert real_disk._sync_content in (os.fsync, getattr(os, "fdatasync", None))
    monkeypatch.setattr(os, "fsync", sync)
    monkeypatch.setattr(real_disk, "_sync_content", sync)
    if inspect.isawaitable(result := change(tmp_path)):
        await result
    assert list(filter(None, synced)) == expected
