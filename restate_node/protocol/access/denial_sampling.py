"""Decides which refusals are logged, so that a flood of requests causes no flood of lines.

In each minute, the first refusal of a kind gets a line, up to a limit. So one busy client does not
hide the others. The next line says how many were left out.

Driven by `access.audit`.
"""

from __future__ import annotations

import math
from collections.abc import Hashable
from typing import Final

WINDOW_S: Final = 60.0
LINES_MAX: Final = 20


class DenialLogSampler:
    """Decides which refusals are logged, for one port in one process."""

    def __init__(self) -> None:
        self._ends_s = -math.inf
        self._kinds: set[Hashable] = set()
        self._left_out = 0

    def admit(self, kind: Hashable, now_s: float) -> int | None:
        """Decide whether to log a refusal. None means that it is not logged.

        Otherwise, return the number of refusals that were skipped since the last logged one.
        """
        if now_s >= self._ends_s:
            self._ends_s, self._kinds = now_s + WINDOW_S, set()
        if kind in self._kinds or len(self._kinds) >= LINES_MAX:
            self._left_out += 1
            return None
        self._kinds.add(kind)
        left_out, self._left_out = self._left_out, 0
        return left_out
