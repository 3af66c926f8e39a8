"""Journal files: those that users have kept, and damaged ones."""

from __future__ import annotations

import json
from io import BytesIO
from typing import Any

import pytest

from restate_node.types.execution.replays import Journal
from restate_node.wire import journal_files
from restate_node.wire.journal_files import BadJournalFile, encode_journal, read_journals

INPUT = {"type": "Command: Input", "code": 1024, "message": "cgQKAjQy"}
STEP = {"type": "Command: Run", "name": "pay", "code": 1041, "message": "WAFiA3BheQ=="}
VERSION_1: dict[str, Any] = {
    "format": "restate-node-journal",
    "version": 1,
    "invocation_id": "inv_1gdJBtdVEcM942bjcDmb1c1khoaJe11Hbz",
    "service": "Order",
    "handler": "run",
    "handler_kind": "workflow_run",
    "key": "ä",
    "scope": None,
    "limit_key": None,
    "idempotency_key": None,
    "random_seed": "ffffffffffffff01",
    "protocol_version": 7,
    "failing": False,
    "entries": [INPUT, STEP],
}


def line(**changes: object) -> bytes:
    return json.dumps(VERSION_1 | changes).encode() + b"\n"


def read(content: bytes) -> list[Journal]:
    return list(read_journals(BytesIO(content)))


def test_version_1_stays_readable() -> None:
    """Goal: kept files work, also with empty lines and later fields. How: read, write again."""
    first, second = read(line() + b"\r\n" + line(later=1).rstrip())
    assert first == second
    assert json.loads(encode_journal(first)) == VERSION_1


BAD = {
    "empty": (b"\n", "it has no journal"),
    "binary": (b"\xff\xfe\x00\x1b[2J", "line 1 is no journal"),
    "cut": (line() + line()[:-30], "line 2 is no journal"),
    "indented": (json.dumps(VERSION_1, indent=2).encode(), "line 1 begins indented JSON.*jq -c"),
    "nested": (b'{"a":' + b"[" * 100_000, "line 1 is no journal"),
    "other JSON": (b'{"rows": []}', "line 1 is no journal"),
    "newer": (line(version=2, entries=1), "upgrade restate-node"),
    "id": (line(invocation_id="x"), "not an invocation id"),
    "kind": (line(handler_kind="x"), "handler_kind is none of"),
    "seed": (line(random_seed="f" * 17), "random_seed"),
    "no entries": (line(entries=[]), "entries"),
    "no input": (line(entries=[STEP]), "its first entry is not the input"),
    "base64": (line(entries=[INPUT | {"message": "?"}]), "message"),
    "protobuf": (line(entries=[INPUT, STEP | {"message": "/w=="}]), "entry 1"),
}


@pytest.mark.parametrize("name", BAD)
def test_damage_gets_one_line(name: str) -> None:
    """Goal: the error says where the damage is. How: a table of files."""
    content, expected = BAD[name]
    with pytest.raises(BadJournalFile, match=expected) as raised:
        read(content)
    assert str(raised.value).isprintable()


def test_a_huge_file_is_not_read(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: memory is bounded. How: a lower limit, and the position in the file."""
    monkeypatch.setattr(journal_files, "LINE_BYTES_MAX", 1 << 20)
    file = BytesIO(bytes(3 << 20))
    with pytest.raises(BadJournalFile, match="longer than 1 MiB"):
        next(read_journals(file))
    assert file.tell() < 2 << 20
