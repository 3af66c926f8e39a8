"""P17: each reader of a stream ends with exactly the text of the attempts whose results were
stored.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import History
from restate_node.sim.history.streams import StreamRead


def find(history: History) -> Iterator[str]:
    for read in history.of(StreamRead):
        shown: dict[str, str] = {}
        counted: dict[str, str] = {}
        for kind, part, text in read.events:
            shown[part] = shown.get(part, "") + text if kind == "chunk" else ""
        for part, text in read.output:
            counted[part] = counted.get(part, "") + text
        if any(shown.get(part, "") != counted.get(part, "") for part in shown | counted):
            yield f"a reader of {read.invocation} has {shown}, and its steps returned {counted}"


CHECKER = Checker("P17", "each reader ends with the text of the attempts that counted", find)
