"""No service and no deployment takes the last slots of a node."""

from __future__ import annotations

import pytest

from restate_node.protocol.invocation.fair_share import FairShareLimiter, SlotOwner
from restate_node.protocol.invocation.run_queue import Line


def filled(shares: FairShareLimiter, holder: SlotOwner, *, is_only_service: bool = False) -> int:
    while shares.may_take(holder, is_only_service=is_only_service):
        shares.take(holder)
    return shares.held_by(holder.service)


@pytest.mark.parametrize(
    ("limit", "holders", "held"),
    [
        (0, "Aa", [0]),
        (1, "Aa Bb", [1, 0]),
        (3, "Aa Bb", [2, 1]),
        (24_000, "Aa Bb Cc Dd", [21_000, 2625, 329, 41]),
        (24_000, "Aa Ba Ca Db", [21_000, 1500, 1, 1312]),
    ],
)
def test_each_service_leaves_slots(limit: int, holders: str, held: list[int]) -> None:
    """Goal: the shares are those of the manual. How: services (A) of deployments (a) take all
    that they may, one after the other.
    """
    shares = FairShareLimiter(limit)
    assert [filled(shares, SlotOwner(*name)) for name in holders.split()] == held


@pytest.mark.parametrize(("limit", "held"), [(3, 3), (100, 100), (24_000, 21_000)])
def test_the_only_service_gets_all_of_a_small_limit(limit: int, held: int) -> None:
    """Goal: a limit that protects a service is not lowered further. How: fill it."""
    assert filled(FairShareLimiter(limit), SlotOwner("A", "a"), is_only_service=True) == held


def test_a_service_that_came_late_gets_the_same_share() -> None:
    """Goal: the first service does not keep its lead. How: runs of both end in turns."""
    shares, first, second = FairShareLimiter(150), SlotOwner("A", "a"), SlotOwner("B", "b")
    for _ in range(150):
        held = filled(shares, first), filled(shares, second)
        shares.release(first)
        filled(shares, second)
    assert held == (70, 71)


def test_a_backlog_leaves_slots_to_the_other_handlers() -> None:
    """Goal: each handler of a service gets some, and other services keep most of the rest. How:
    three handlers take all that they may, one after the other.
    """
    shares, taken = FairShareLimiter(24_000), []
    for handler in ("mail", "reset", "export"):
        before, holder = shares.taken, SlotOwner("Jobs", "dp_1", Line("Jobs", handler))
        while shares.may_take(holder, is_only_service=False):
            shares.take(holder)
        taken.append(shares.taken - before)
    assert taken == [21_000, 176, 166]
