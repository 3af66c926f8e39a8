"""Pauses between attempts."""

from __future__ import annotations

from random import Random

import pytest

from restate_node.types.backoff import Backoff
from restate_node.types.options.choices import RetryKind
from restate_node.types.options.retry import RetryOptions

GROWING = RetryOptions(initial_interval_ms=100, interval_max_ms=1000)
STEADY = RetryOptions(initial_interval_ms=100, interval_max_ms=1000, kind=RetryKind.FIXED_DELAY)


@pytest.mark.parametrize(
    ("backoff", "failures", "about_s"),
    [
        (Backoff(0.1, 1.0), 0, 0.1),
        (Backoff(0.1, 1.0), 2, 0.4),
        (Backoff(0.1, 1.0, factor=1.5), 1, 0.15),
        (Backoff(0.1, 1.0), 4, 1.0),
        (Backoff(0.1, 1.0), 1_000_000, 1.0),
        (GROWING.backoff, 3, 0.8),
        (STEADY.backoff, 3, 0.1),
    ],
)
def test_pauses_grow_to_a_limit(backoff: Backoff, failures: int, about_s: float) -> None:
    """Goal: retries become rarer and spread. How: many pauses after the same failure."""
    rng = Random(1)
    pauses = {backoff.pause_s(failures, rng) / about_s for _ in range(200)}
    assert 0.7 <= min(pauses) < 0.75 and 1.25 < max(pauses) <= 1.3
