"""Pauses between the attempts of one operation.

They grow, so that a component that fails for long is not kept busy with retries. A random part
spreads the retries of callers that failed together.
"""

from __future__ import annotations

from dataclasses import dataclass
from random import Random


@dataclass(frozen=True, slots=True)
class Backoff:
    """From the first pause to the longest one, each `factor` times longer than the last."""

    first_s: float
    longest_s: float
    factor: float = 2.0

    def exact_pause_s(self, failures: int) -> float:
        """The pause after a failure with so many earlier ones."""
        return min(self.longest_s, self.first_s * self.factor ** min(failures, 30))

    def pause_s(self, failures: int, rng: Random) -> float:
        """The same, `jittered`, for callers that may fail together."""
        return jittered(self.exact_pause_s(failures), rng)


def jittered(seconds: float, rng: Random) -> float:
    """Up to 30 % shorter or longer."""
    return seconds * rng.uniform(0.7, 1.3)
