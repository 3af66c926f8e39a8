"""Columns: one declaration for table, JSON and help page."""

from __future__ import annotations

from restate_node.tools.ctl.output.columns import Column, Columns, Instant, via
from restate_node.tools.ctl.output.render import Table
from restate_node.tools.ctl.output.times import TimeFormat, TimeStyle
from restate_node.wire.pb.operator_pb2 import RetainedSnapshot

SNAPSHOTS = Columns[RetainedSnapshot](
    Column("SNAPSHOT", "id", "snapshot_id"),
    Column("LOG", "log", "log_id", "L{}"),
    Column("", "name", via("node_name", str.upper)),
    Column("CREATED", "created_at", via("created_at_ms", Instant)),
    Column("FILES", "", "files", extra=True),
)
ROWS = [
    RetainedSnapshot(snapshot_id="a", log_id=0, node_name="n1", created_at_ms=0, files=3),
    RetainedSnapshot(snapshot_id="b", created_at_ms=1000),
]
ISO = TimeStyle(TimeFormat.ISO8601, 0)


def test_table_json_and_names_agree() -> None:
    """Goal: no column is forgotten in one of them. How: a value, an absent one, and a zero."""
    first, second = "1970-01-01T00:00:00.000+00:00", "1970-01-01T00:00:01.000+00:00"
    assert SNAPSHOTS.table(ROWS, ISO) == Table(
        ("SNAPSHOT", "LOG", "CREATED"), (("a", "L0", first), ("b", "-", second))
    )
    assert SNAPSHOTS.documents(ROWS) == [
        {"id": "a", "log": 0, "name": "N1", "created_at": first},
        {"id": "b", "log": None, "name": None, "created_at": second},
    ]
    assert SNAPSHOTS.names == '"id", "log", "name", "created_at"'


def test_more_columns_with_extra() -> None:
    """Goal: `--extra` adds columns to the table only. How: the same rows."""
    table = SNAPSHOTS.table(ROWS, ISO, extra=True)
    assert [row[-1] for row in table.rows] == ["3", "-"]
