"""The queue of log lines: what it drops, and that it says so."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from restate_node.runtime.log_queue import QUEUED_CHARACTERS_MAX, LogLine, LogQueue, LogWriter
from tests.runtime.full_pipe import full_pipe
from tests.waiting import WAIT_S_MAX


@pytest.mark.parametrize(
    ("logged", "kept", "audit_records"),
    [("ab", "ab", 0), ("abcd", "cd", 0), ("AbCdef", "ACef", 0), ("ABCDe", "BCDe", 1)],
)
def test_a_full_queue(logged: str, kept: str, audit_records: int) -> None:
    """Goal: the newest lines and the audit records stay, in order; the others are reported once.
    How: two lines fill it, and capitals are audit records.
    """
    reports: list[tuple[int, int]] = []
    queue = LogQueue(lambda lines, audited: reports.append((lines, audited)))
    for letter in logged:
        queue.put(LogLine(letter * (QUEUED_CHARACTERS_MAX // 2), letter.isupper()))
    assert "".join(line.text[0] for line in iter(queue.take, None)) == kept
    queue.report_drops()
    queue.report_drops()
    assert reports == ([] if kept == logged else [(len(logged) - len(kept), audit_records)])


@pytest.mark.parametrize("is_blocking", [True, False])
def test_a_reader_stalls_and_returns(is_blocking: bool) -> None:
    """Goal: no caller blocks, and each line arrives or is counted. How: 6 MB into a full pipe."""
    with full_pipe() as (source, sink):
        os.set_blocking(sink.fileno(), is_blocking)
        writer = LogWriter(sink, lambda lines, _: writer.write(f"dropped {lines}\n"))
        for number in range(600):
            writer.write(f"{number:<9999}\n")
        assert not writer.drain(0.01)
        numbers: list[int] = []
        while not (line := source.readline()).startswith("dropped"):
            numbers += map(int, line.split())
        assert writer.drain(WAIT_S_MAX)
    assert numbers == sorted(set(numbers)) and numbers[-1] == 599
    assert line == f"dropped {600 - len(numbers)}\n"


def test_a_healthy_output_has_each_line_at_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: a crash loses none. How: read the file after each; a busy machine gets more time."""
    monkeypatch.setattr("restate_node.runtime.log_queue.WAIT_S_MAX", WAIT_S_MAX)
    with (tmp_path / "log").open("w", encoding="utf-8") as file:
        writer = LogWriter(file)
        for size_bytes in range(1, 100):
            writer.write("\n")
            assert os.fstat(file.fileno()).st_size == size_bytes


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="needs /dev/full")
def test_a_failed_write_is_counted() -> None:
    """Goal: no error for the caller, and no silent loss. How: a full disk."""
    with Path("/dev/full").open("w", encoding="utf-8") as full:
        writer = LogWriter(full)
        writer.put(LogLine("audit\n", is_audit=True))
        assert writer.drain(WAIT_S_MAX)
    assert (writer.dropped, writer.dropped_audit_records) == (1, 1)
