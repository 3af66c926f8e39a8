"""Numbers that all members of a host share, such as the state of a token bucket.

`runtime.real.shared_numbers` implements them for several processes. A node with one member, and a
simulated one, has `LocalNumbers`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol


class SharedNumbers(Protocol):
    """Unsigned numbers of 64 bits. Each begins as 0."""

    def change(self, index: int, changed: Callable[[int], int]) -> int | None:
        """Replace a number atomically, and return its former value. Returns None, and changes
        nothing, while another process changes it.
        """
        ...


class LocalNumbers:
    """`SharedNumbers` of one process."""

    def __init__(self) -> None:
        self._numbers: dict[int, int] = {}

    def change(self, index: int, changed: Callable[[int], int]) -> int:
        before = self._numbers.get(index, 0)
        self._numbers[index] = changed(before)
        return before
