"""Failures as text for users: `[409 Aborted] someone else has it`.

Restate's web UI and command line show these texts unchanged. A code has a name if the
protocol defines one. `sys_invocation.completion_failure` has only codes, as in Restate.
"""

from __future__ import annotations

import re
from typing import Final

from restate_node.types.execution.attempts import JOURNAL_MISMATCH

_LIST: Final = re.compile(r"\n ?- .*(?:\n[ -].*)*")
_ITEM: Final = re.compile(r"\n ?- ")
_NAMES: Final = {
    400: "Bad request",
    404: "Not found",
    409: "Aborted",
    410: "Gone",
    415: "Unsupported media type",
    500: "Internal",
    570: "Journal mismatch",
    571: "Protocol violation",
    572: "Awaiting two async results",
    573: "Unsupported feature",
}


def failure_text(code: int, message: str) -> str:
    """Format a failure as `[500 Internal] message`, or `[418] message` for an unnamed code."""
    name = _NAMES.get(code)
    return f"[{code}] {message}" if name is None else f"[{code} {name}] {message}"


def headline(text: str) -> str:
    """The most useful line of a failure's text.

    That is the first line, or for a journal mismatch the list of differences.
    """
    for label in (failure_text(JOURNAL_MISMATCH, ""), f"[{JOURNAL_MISMATCH}] "):
        if text.startswith(label):
            text = label + differences(text.removeprefix(label))
    return text.partition("\n")[0]


def differences(mismatch: str) -> str:
    """Extract the list of differences from an SDK's journal mismatch message, as one line.

    SDKs begin each such message with the same sentences. A message without a list is returned
    whole. The web UI does the same in `format.js`.
    """
    found = _LIST.search(mismatch)
    if found is None:
        return mismatch
    return "; ".join(" ".join(item.split()) for item in _ITEM.split(found[0])[1:])
