"""The lag in seconds of a position behind its target."""

import pytest

from restate_node.protocol.lag import LagTracker


@pytest.mark.parametrize(
    ("polls", "seconds"),
    [
        pytest.param([(5, 5)] * 9, 0, id="idle"),
        pytest.param([*[(5, 5)] * 9, (5, 6)], 0, id="first record after a pause"),
        pytest.param([(5, 6)] * 9, 8, id="stuck"),
        pytest.param([(0, n) for n in range(1, 1001)], 999, id="stuck while the log grows"),
        pytest.param([(n, n + 3) for n in range(99)], 2, id="always a little behind"),
        pytest.param([(0, 9), (3, 9), (9, 9)], 0, id="caught up"),
        pytest.param([(0, 9), (4, 4)], 0, id="the target fell"),
    ],
)
def test_lag(polls: list[tuple[int, int]], seconds: int) -> None:
    """Goal: the lag is the age of the oldest missed target. How: one poll each second."""
    lag = LagTracker()
    for now_s, (position, target) in enumerate(polls):
        lag.note(position, target, now_s)
    assert lag.seconds(len(polls) - 1) == seconds


def test_a_long_lag_stays_close() -> None:
    """Goal: the bound on marks costs little precision. How: always 1000 s behind."""
    lag = LagTracker()
    for now_s in range(3001):
        lag.note(now_s, now_s + 1001, now_s)
    assert 1000 <= lag.seconds(3000) <= 1050
