"""How much of the replacement delay a node has left."""

import pytest

from restate_node.protocol.controller.absences import Absences
from restate_node.types.options.worker import WorkerOptions


@pytest.mark.parametrize(
    ("changes", "now", "left"),
    [
        ([0], 100, {3: 200}),
        ([0], 300, {}),
        ([0, 100], 110, {}),
        ([0, 100, 160], 170, {3: 290}),
        ([0, 100, 104], 114, {3: 190}),
        ([0, 120, 124, 244, 248], 308, {}),
    ],
)
def test_time_left(changes: list[int], now: int, left: dict) -> None:
    """Goal: a crash loop does not renew the delay. How: N3 goes and returns at these times."""
    absences = Absences()
    for number, at in enumerate(changes):
        absences.note([] if number % 2 else [3], at)
    assert absences.expected_back(WorkerOptions(), now) == left
