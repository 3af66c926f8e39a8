"""Output on terminals whose encoding lacks letters and marks."""

from __future__ import annotations

import io
import json
import sys
import tomllib
from pathlib import Path

import pytest

from restate_node.__main__ import main
from restate_node.runtime.terminal import print_any_text, save_documents_as_utf8, visible


def output_in(encoding: str, monkeypatch: pytest.MonkeyPatch) -> io.BytesIO:
    """Replace standard output with a stream of this encoding, and return its buffer."""
    arrived = io.BytesIO()
    stream = io.TextIOWrapper(arrived, encoding=encoding, write_through=True)
    monkeypatch.setattr(sys, "stdout", stream)
    return arrived


@pytest.mark.parametrize(
    ("encoding", "text", "expected"),
    [
        ("ascii", "zürich", rb"z\xfcrich"),
        ("latin-1", "zürich ─ 2 µs", b"z\xfcrich \\u2500 2 \xb5s"),
        ("utf-8", "zürich ▶ ✅", "zürich ▶ ✅".encode()),
        ("utf-8", "/data/\udcff", rb"/data/\udcff"),
    ],
)
def test_missing_letters_become_escapes(
    encoding: str, text: str, expected: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: no text stops a program that prints it. How: a table of encodings."""
    printed = output_in(encoding, monkeypatch)
    print_any_text()
    sys.stdout.write(text)
    assert printed.getvalue() == expected


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("node-1 zürich ▶ 👩‍🚀", "node-1 zürich ▶ 👩‍🚀"),
        ("\x1b[2J\x1b]0;owned\x07", r"\u001b[2J\u001b]0;owned\u0007"),
        ("\x9b31m\x7f\0", r"\u009b31m\u007f\u0000"),
        ("a\r\nb\tc", r"a\r\nb\tc"),
        ("ab\u202ecd\u2028", r"ab\u202ecd\u2028"),
    ],
)
def test_terminals_obey_no_text(text: str, shown: str) -> None:
    """Goal: names and keys of users cannot clear a screen or forge a line. How: a table."""
    assert visible(text) == shown


@pytest.mark.parametrize("encoding", ["ascii", "latin-1"])
def test_documents_keep_their_values(
    encoding: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: a configuration that is saved in any locale is the same. How: read it."""
    file = tmp_path / "node.toml"
    file.write_text('cluster-name = "zürich ▶"\n', encoding="utf-8")
    printed = output_in(encoding, monkeypatch)
    assert main(["--config-file", str(file), "--dump-config"]) == 0
    assert tomllib.loads(printed.getvalue().decode())["cluster-name"] == "zürich ▶"


def test_json_keeps_its_values(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: JSON that is saved in an ASCII locale is the same. How: read it."""
    printed = output_in("ascii", monkeypatch)
    print_any_text()
    save_documents_as_utf8()
    sys.stdout.write(json.dumps("ü\U0001f600", ensure_ascii=False))
    assert json.loads(printed.getvalue()) == "ü\U0001f600"
