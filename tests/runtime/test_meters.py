"""Summaries, and the bound of labels."""

from __future__ import annotations

import math
from random import Random

import pytest

from restate_node.runtime.meters import NAMES_MAX, OTHER, Meters
from restate_node.runtime.summary import PENDING_MAX, WINDOWS, Summary
from restate_node.types.monitoring.metric import QUANTILES


@pytest.mark.parametrize("events", [1, 2, 10, 5000])
def test_quantiles_are_at_most_five_percent_too_high(events: int) -> None:
    """Goal: latencies are right. How: compare with the sorted values of several windows."""
    rng, summary = Random(events), Summary()
    values = [rng.lognormvariate(-3, 2) for _ in range(events)]
    for index, value in enumerate(values):
        summary.observe(value)
        if index % 2000 == 0:
            summary.age()
    read = summary.read()
    assert (read.events, read.total) == (events, pytest.approx(sum(values)))
    for quantile, found in zip(QUANTILES, read.quantiles, strict=True):
        exact = sorted(values)[math.ceil(quantile * events) - 1]
        assert exact <= found <= min(exact * 1.05, max(values))


def test_a_busy_series_keeps_its_proportions_and_its_maximum() -> None:
    """Goal: sampling hides no spike. How: full lists with one spike, then some slow values."""
    summary, values = Summary(), [1.0, 99.0, *[1.0] * 10 * PENDING_MAX, *[5.0] * 1000]
    for value in values:
        summary.observe(value)
    assert summary.read() == (len(values), sum(values), pytest.approx((1, 1, 5, 99), rel=0.05))


@pytest.mark.parametrize("value", [0.0, 1e-9, 3.0, 1e12])
def test_quantiles_forget_and_totals_stay(value: float) -> None:
    """Goal: an old spike leaves the graph. How: age one value, also outside of the buckets."""
    summary = Summary()
    summary.observe(value)
    for _ in range(WINDOWS):
        assert summary.read() == (1, value, (value,) * 4)
        summary.age()
    assert summary.read() == (1, value, (0,) * 4)


def test_names_of_users_are_bounded() -> None:
    """Goal: ever new services do not fill the memory. How: more names than the limit."""
    meters, names = Meters(), [str(number) for number in range(NAMES_MAX + 9)]
    assert {meters.service(name) for name in names} == {*names[:NAMES_MAX], OTHER}
    assert len({meters.handler("a", name) for name in names}) == NAMES_MAX + 1
    assert (meters.service("0"), meters.handler("a", "0")) == ("0", ("a", "0"))
