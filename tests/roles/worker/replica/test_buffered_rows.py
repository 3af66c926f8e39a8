"""The buffer of a partition writes only what its database lacks."""

from __future__ import annotations

from pathlib import Path

from restate_node.protocol.partition.rows.invocation_table import INVOCATION, RUNNING
from restate_node.protocol.partition.rows.queue_table import LOCK
from restate_node.roles.worker.replica.buffered_rows import FAMILY, BufferedRows
from restate_node.roles.worker.replica.partition_store import STORE_OPTIONS
from restate_node.runtime.real.disk import RealDisk


async def test_only_stored_rows_are_deleted(tmp_path: Path) -> None:
    """Goal: no deletion is lost, and a short call leaves none. How: one call ends before a
    write, one after it, and one after a restart.
    """
    store = RealDisk(tmp_path).open_store("db", STORE_OPTIONS)
    rows = BufferedRows(store)

    def begin(name: bytes) -> None:
        assert rows.get(INVOCATION + name) is None and rows.get(LOCK + name) is None
        rows.change({INVOCATION + name: b"runs", RUNNING + name: b"", LOCK + name: name})

    def end(name: bytes) -> None:
        rows.change({INVOCATION + name: b"ended", RUNNING + name: None, LOCK + name: None})

    for name in (b"a", b"b", b"c"):
        begin(name)
    end(b"a")
    rows.write()
    assert store._families[FAMILY].deletions == 0
    end(b"b")
    rows.write()
    rows = BufferedRows(store)
    end(b"c")
    rows.write()
    stored = dict(store.scan(FAMILY, b"", b"\xff", rows_max=100))
    assert stored == {INVOCATION + name: b"ended" for name in (b"a", b"b", b"c")}
    await store.close()
