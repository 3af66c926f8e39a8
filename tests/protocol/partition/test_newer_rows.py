"""Rows of invocations that a newer release has written."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import (
    InvocationRecord,
    decode_invocation,
    write_invocation,
)
from restate_node.protocol.partition.rows.tables import CorruptTable
from restate_node.types.data_format import UnsupportedFormat
from restate_node.types.execution.invocations import RawInvocationId, Retention
from restate_node.types.execution.targets import Target, TargetKind

ID = RawInvocationId(bytes(24))
RECORD = InvocationRecord(
    Stage.INVOKED, Target(TargetKind.SERVICE, "S", "h", ""), 1, 1, 1, Retention(0, 0)
)


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda row: [*row, "a later field"], UnsupportedFormat),
        (lambda row: [99, *row[1:]], UnsupportedFormat),
        (lambda row: row[:2], CorruptTable),
        (lambda row: ["x", *row[1:]], CorruptTable),
    ],
)
def test_newer_rows_are_no_damage(
    change: Callable[[list[Any]], list[Any]], expected: type[Exception]
) -> None:
    """Goal: a node stops at a row of a newer release, and names the release to start, so that no
    operator deletes the database. How: a row with unknown fields, and damaged ones.
    """
    row = write_invocation(ID, RECORD).value
    assert row is not None and decode_invocation(ID, row) == RECORD
    changed = msgspec.msgpack.encode(change(msgspec.msgpack.decode(row)))
    with pytest.raises(expected):
        decode_invocation(ID, changed)
