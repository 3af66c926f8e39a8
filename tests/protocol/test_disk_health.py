"""When a disk counts as failing, as a table of delays over time."""

from __future__ import annotations

from collections.abc import Sequence
from math import inf

import pytest

from restate_node.protocol.disk_health import DELAY_MS_MAX, DiskFailureDetector, delay_ms
from restate_node.types.messages.gossip import DiskReport

FAST, SLOW, FAILING = DiskReport(0), DiskReport(900), DiskReport(DELAY_MS_MAX, is_failing=True)
SOUND = (FAST, FAST)
HANGS = (6, DELAY_MS_MAX, SOUND)

Stretch = tuple[int, int, Sequence[DiskReport]]
"""For so many seconds, the disk has this delay and these peers."""

CASES: dict[str, tuple[list[Stretch], list[int]]] = {
    "it hangs": ([(60, DELAY_MS_MAX, SOUND)], [5]),
    "it is slow": ([(60, 300, SOUND)], [5]),
    "it is slower, but fast enough": ([(60, 200, SOUND)], []),
    "one long write": ([(5, 4_000, SOUND), (60, 0, SOUND)], []),
    "a compaction delays most writes": ([(4, 2_000, SOUND), (1, 100, SOUND)] * 50, []),
    "all disks are slow": ([(60, 2_000, (SLOW, SLOW))], []),
    "the others follow soon": ([(2, 900, SOUND), (60, 900, (SLOW, SLOW)), (3, 900, SOUND)], []),
    "it hangs among slow ones": ([(60, DELAY_MS_MAX, (SLOW, SLOW))], [5]),
    "two of three hang": ([(60, DELAY_MS_MAX, (FAST, DiskReport(DELAY_MS_MAX)))], []),
    "two of five hang": ([(60, DELAY_MS_MAX, (FAST, FAST, FAST, FAILING))], [5]),
    "it is alone": ([(60, DELAY_MS_MAX, ())], []),
    "it returns": ([HANGS, (60, 0, SOUND)], [5, 16]),
    "a lag restarts the probation": (
        [HANGS, (9, 0, SOUND), (1, 900, SOUND), (60, 0, SOUND)],
        [5, 26],
    ),
    "it comes and goes": ([HANGS, (15, 0, SOUND)] * 20, [5, 16, 26]),
    "the probation has a limit": (
        [HANGS, (94, 0, SOUND)] * 5,
        [5, 16, 105, 126, 205, 246, 305, 386, 405, 486],
    ),
    "a failure is forgotten": ([HANGS, (394, 0, SOUND)] * 2, [5, 16, 405, 416]),
    "another disk fails during the probation": ([HANGS, (9, 0, (FAST, FAILING))], [5, 6]),
    "its peers die": ([HANGS, (9, DELAY_MS_MAX, ())], [5, 6]),
}
"""The stretches, and the seconds at which the verdict changes."""


@pytest.mark.parametrize("name", CASES)
def test_the_verdict_changes_only_for_a_lasting_difference(name: str) -> None:
    """Goal: leaders move when that helps, and do not flap. How: one judgment each second."""
    stretches, expected = CASES[name]
    polls = [(own_ms, peers) for seconds, own_ms, peers in stretches for _ in range(seconds)]
    judge, changes = DiskFailureDetector(), []
    for second, (own_ms, peers) in enumerate(polls):
        if judge.judge(own_ms, peers, second).is_failing != len(changes) % 2:
            changes.append(second)
    assert changes == expected


@pytest.mark.parametrize(
    ("probe_s", "store_wait_s", "expected"),
    [(0.4, 0, 400), (0, 2.9, 0), (0.4, 3.5, 3_500), (inf, 0, DELAY_MS_MAX), (0, inf, DELAY_MS_MAX)],
)
def test_only_long_waits_for_a_store_count(
    probe_s: float, store_wait_s: float, expected: int
) -> None:
    """Goal: a large write or a busy store is no slow disk. How: a table."""
    assert delay_ms(probe_s, store_wait_s) == expected
