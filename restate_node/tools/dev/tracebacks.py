"""Reduces tracebacks to the user's code, and shows each once. For `call_feed` and `serving`."""

from __future__ import annotations

import re
from typing import Final

TRACEBACKS_MAX: Final = 1000
_LIBRARIES: Final = "site-packages/restate|restate_node/client/sdk|concurrent/futures"
_LIBRARY_FRAME: Final = re.compile(rf'^  File ".*/(?:{_LIBRARIES})/.*\n(?:    .*\n)*', re.MULTILINE)


class TracebackDeduplicator:
    """Shows each traceback once. Tracebacks with the same frames count as the same."""

    def __init__(self) -> None:
        self._seen: set[tuple[str, ...]] = set()

    def lines(self, traceback: str) -> list[str]:
        """The lines to print for a traceback."""
        lines = _LIBRARY_FRAME.sub("", traceback).expandtabs(4).splitlines()
        frames = tuple(line for line in lines if line.startswith(" ")) or tuple(lines)
        if frames in self._seen:
            return []
        if len(self._seen) == TRACEBACKS_MAX:
            self._seen.clear()
        self._seen.add(frames)
        return [f"    {line}" for line in lines]
