"""Compares the calls that were acknowledged with those that the objects have counted.

Objects keep the numbers of their calls, not only a sum. So a lost call cannot hide a doubled one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field


class ChaosFailed(Exception):
    """The cluster broke a promise. The text is one line."""


@dataclass(frozen=True, slots=True)
class Balance:
    """The calls that were not counted exactly once, each as `object#number`."""

    lost: tuple[str, ...]
    doubled: tuple[str, ...]
    """Counted more often than they were acknowledged."""

    def problem(self) -> str | None:
        """One line, unless each call was counted once."""
        found = [
            f"{len(calls)} {what} (first {calls[0]})"
            for what, calls in (("lost", self.lost), ("doubled", self.doubled))
            if calls
        ]
        return ", ".join(found) or None


@dataclass(slots=True)
class Ledger:
    """The acknowledged calls of each object. An object has one client, with one call at a time."""

    numbers: dict[str, list[int]] = field(default_factory=dict)

    @property
    def calls(self) -> int:
        return sum(map(len, list(self.numbers.values())))

    def acknowledge(self, key: str, number: int, count: int) -> None:
        """Note an answer, also that of a repetition. Raises ChaosFailed if its count is wrong."""
        numbers = self.numbers.setdefault(key, [])
        if number not in numbers:
            numbers.append(number)
        if count != (expected := numbers.index(number) + 1):
            raise ChaosFailed(f"the call {key}#{number} returned the count {count}, not {expected}")

    def balance(self, counted: Mapping[str, Mapping[str, Sequence[int]]]) -> Balance:
        """`counted` has the numbers that each service holds for each key."""
        lost: list[str] = []
        doubled: list[str] = []
        for service, objects in counted.items():
            for key, numbers in self.numbers.items():
                wanted, found = Counter(numbers), Counter(objects.get(key, ()))
                lost += (f"{service}/{key}#{number}" for number in (wanted - found).elements())
                doubled += (f"{service}/{key}#{number}" for number in (found - wanted).elements())
        return Balance(tuple(lost), tuple(doubled))
