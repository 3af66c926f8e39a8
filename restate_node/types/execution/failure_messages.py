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
    """`[500 Internal] message`, or `[418] message` for a code without a name."""
    name = _NAMES.get(code)
    return f"[{code}] {message}" if name is None else f"[{code} {name}] {message}"


def headline(text: str) -> str:
    """The line of a failure's text that helps most. That is the first, except in a mismatch."""
    for label in (failure_text(JOURNAL_MISMATCH, ""), f"[{JOURNAL_MISMATCH}] "):
        if text.startswith(label):
            text = label + differences(text.removeprefix(label))
    return text.partition("\n")[0]


def differences(mismatch: str) -> str:
    """SDKs begin each mismatch with the same sentences, and then list what differs. Returns that
    list as one line, or the message if it has none. The web UI does the same in `format.js`.
    """
    found = _LIST.search(mismatch)
    if found is None:
        return mismatch
    return "; ".join(" ".join(item.split()) for item in _ITEM.split(found[0])[1:])
