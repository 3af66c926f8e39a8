"""The records, rows and paths of streams, without a node."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest

import restate_node
from restate_node.protocol.backup.split import PartitionSplit, children_of
from restate_node.protocol.partition.rows.stream_table import STREAM, read_head
from restate_node.protocol.partition.rows.tables import rows_of
from restate_node.protocol.partition.rows.transaction import Transaction
from restate_node.roles.http_ingress import stream_writes
from restate_node.roles.http_ingress.paths import (
    IdempotentCall,
    InvocationPath,
    RequestedInfo,
    parse_path,
)
from restate_node.types import wal
from restate_node.types.execution.invocations import RawInvocationId, raw_id
from restate_node.types.execution.stream_rows import StreamWrite
from restate_node.types.execution.targets import ServiceType
from restate_node.types.ids import Version
from restate_node.types.partitions import PartitionTable
from tests.protocol.partition.ledger import Ledger, Rows, service


def write(ledger: Ledger, invocation: RawInvocationId, run: int = 1) -> None:
    chunk = StreamWrite("answer", "w", 0, (b'"a"',))
    ledger.write(7, wal.WriteStream(invocation, run, chunk, replaces=False))


def test_only_the_current_run_writes() -> None:
    """Goal: a write that a later record has overtaken has no effect. How: two late ones."""
    ledger = Ledger()
    invocation = ledger.call(service())
    write(ledger, invocation, run=0)
    write(ledger, invocation)
    ledger.finish(invocation)
    write(ledger, invocation)
    assert read_head(ledger.rows, invocation).length == 1


def test_a_split_keeps_each_stream_with_its_invocation() -> None:
    """Goal: a restore with more partitions loses no text. How: one stream in each half."""
    ledger = Ledger()
    calls = [ledger.call(service(), invocation=raw_id(key, 1)) for key in (1, 1 << 63)]
    for invocation in calls:
        write(ledger, invocation)
    children = {child.id: child for child in children_of(ledger.partition, 2)}
    into = {number: Transaction(Rows()) for number in children}
    table = PartitionTable(Version(1), children)
    list(PartitionSplit(ledger.partition.id, ledger.rows, table, into).steps())
    for invocation, rows in zip(calls, into.values(), strict=True):
        assert list(rows_of(rows, STREAM)) == list(rows_of(ledger.rows, STREAM + invocation)) != []


@pytest.mark.parametrize(
    "text", ["\ud83d", "\ude00", "\ude00\ud83d😀\ude00", "\\ud83d\ude00", "\\\ud83d\\", "😀"]
)
def test_half_an_emoji_is_a_chunk(text: str) -> None:
    """Goal: readers get it as JavaScript has written it. How: halves, pairs and backslashes."""
    body = json.dumps({"part": "😀", "writer": "w", "sequence": 0, "chunks": [text]})
    parsed, *_ = stream_writes._parse(body.encode())
    assert (parsed.part, parsed.chunks) == ("😀", (json.dumps(text).encode(),))


def test_a_stream_by_idempotency_key() -> None:
    """Goal: it has the paths of an attach. How: parse one."""
    path = parse_path(b"/restate/invocation/A/b/k/stream", lambda _: ServiceType.SERVICE)
    assert path == InvocationPath(IdempotentCall("A", None, "b", "k"), RequestedInfo.STREAM)


async def test_an_attempt_without_an_address_writes_nothing() -> None:
    """Goal: the same handler runs on Restate's server. How: a context without the header."""
    ctx = SimpleNamespace(request=lambda: SimpleNamespace(attempt_headers={}))
    async with restate_node.stream(ctx, "answer") as out:
        assert await out.write("a") is None
    with restate_node.stream(ctx, "answer") as blocking:
        assert blocking.write("a") is None
