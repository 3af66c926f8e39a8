"""What a simulated cluster in three zones may cost. The counts depend only on the seed."""

from __future__ import annotations

import pytest

from benchmarks.large_cluster.command import ROWS, table
from benchmarks.large_cluster.zoned_cluster import Figures, run


def check_bounds(figures: Figures) -> None:
    idle, change = figures.idle, figures.one_change.counts
    assert idle.counts.writes == 0
    assert len(idle.counts.decisions) <= 3 * idle.seconds, "not one for each report"
    assert change.writes == 1
    assert 0 < change.sent_bytes["GetMetadata"] < 1000 * figures.nodes, "only the changed chain"
    for loss in (figures.node_lost, figures.zone_lost):
        assert 0 < loss.led_after_s < 10
        assert loss.led_after_s <= loss.whole_after_s < 40


@pytest.mark.slow
def test_a_small_cluster_and_its_table() -> None:
    """Goal: each phase ends, within the bounds, and each row has its figure."""
    figures = run(nodes=5, partitions=10)
    check_bounds(figures)
    head, _, *rows = table([figures]).splitlines()
    assert head == "| nodes | 5 |"
    assert len(rows) == len(ROWS)
    assert "| partitions | 10 |" in rows


@pytest.mark.slow
def test_the_cost_of_a_node_grows_at_most_linearly() -> None:
    """Goal: with three times the nodes and partitions, an idle node does at most three times as
    much.
    """
    small, large = run(nodes=5, partitions=100), run(nodes=15, partitions=300)
    check_bounds(large)

    def of_one_node(figures: Figures) -> list[float]:
        counts = figures.idle.counts
        totals = counts.messages.total(), counts.sent_bytes.total(), figures.idle.callbacks
        return [total / figures.nodes for total in totals]

    for before, after in zip(of_one_node(small), of_one_node(large), strict=True):
        assert after <= 3 * before
