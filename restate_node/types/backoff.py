"""Pauses between the attempts of one operation.

They grow, so that a component that fails for long is not kept busy with retries. A random part
spreads the retries of callers that failed together.
"""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import Final

RACE_PAUSE_MAX_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class Backoff:
    """Exponential backoff from `first_s` to `longest_s`, growing by `factor` per failure."""

    first_s: float
    longest_s: float
    factor: float = 2.0

    def exact_pause_s(self, failures: int) -> float:
        """The pause after a failure, without jitter.

        `failures` is the number of earlier failures.
        """
        return min(self.longest_s, self.first_s * self.factor ** min(failures, 30))

    def pause_s(self, failures: int, rng: Random) -> float:
        """The pause with random jitter, for callers that may fail together."""
        return jittered(self.exact_pause_s(failures), rng)


def jittered(seconds: float, rng: Random) -> float:
    """The duration, made up to 30 % shorter or longer at random."""
    return seconds * rng.uniform(0.7, 1.3)


def pause_after_lost_race_s(lost: int, attempt_s: float, rng: Random) -> float:
    """A random backoff for a writer that has lost `lost` races against concurrent writers.

    Each lost race is a sign of more writers, so it makes the range of the pause four times as long.
    """
    return rng.random() * min(attempt_s * 4 ** min(lost, 4), RACE_PAUSE_MAX_S)
