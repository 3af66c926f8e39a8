"""The text form of failures."""

from __future__ import annotations

import pytest

from restate_node.types.execution.failure_messages import failure_text, headline


@pytest.mark.parametrize(
    ("code", "text"),
    [
        (400, "[400 Bad request] m"),
        (409, "[409 Aborted] m"),
        (418, "[418] m"),
        (500, "[500 Internal] m"),
        (503, "[503] m"),
        (570, "[570 Journal mismatch] m"),
        (574, "[574] m"),
    ],
)
def test_codes_have_names(code: int, text: str) -> None:
    """Goal: a failure reads as Restate 1.7 shows it. How: codes that it names, and others."""
    assert failure_text(code, "m") == text


@pytest.mark.parametrize(
    ("code", "message", "line"),
    [
        (500, "no\n- list", "no"),
        (570, "differs\nsomehow", "differs"),
        (
            570,
            "Found.\nTypical.\n- At 'run'\n- Difference:\n   name: reserve != screen\nTraceback",
            "At 'run'; Difference: name: reserve != screen",
        ),
        (570, "Found.\n - Recorded: 'run'\n - Now: 'sleep'", "Recorded: 'run'; Now: 'sleep'"),
    ],
)
def test_a_headline_has_what_helps(code: int, message: str, line: str) -> None:
    """Goal: a mismatch shows its differences, not its preamble. How: the SDKs' two layouts."""
    assert headline(failure_text(code, message)) == failure_text(code, line)
    assert headline(f"[{code}] {message}") == f"[{code}] {line}", "as in `completion_failure`"
