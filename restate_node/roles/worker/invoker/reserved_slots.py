"""Keeps the slots that a stop frees at a full node from the calls that it may still reach.

    a stopped attempt ends ─▶ an unused reservation ─▶ holds back a run that leaves the queue
                                       ▲                     │ the stop reaches that run
                                       └─────────────────────┘

The freed slot goes to the next run at once. A run that is held back keeps its slot, but begins no
attempt. Each reservation holds back one run at a time, and other runs do not use it up.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict, deque
from typing import NamedTuple

from restate_node.runtime.waiters import wait_at_most
from restate_node.worker_pool.worker import SlotReservation


class _HeldBack(NamedTuple):
    service: str
    groups: frozenset[int]
    reservation: SlotReservation
    may_begin: asyncio.Event


class ReservedSlots:
    """The reservations of one node's concurrency slots."""

    def __init__(self) -> None:
        self.unused: dict[frozenset[int], deque[SlotReservation]] = {}
        """By their groups, the oldest first. Some may have ended."""
        self.held_back = OrderedDict[object, _HeldBack]()
        """The runs that wait, the oldest first."""

    def add(self, reservation: SlotReservation) -> None:
        self.unused.setdefault(reservation.groups, deque()).append(reservation)

    def apply(self, run: object, service: str, groups: frozenset[int]) -> None:
        """Hold back a run that has just got its slot, if an unused reservation applies to it."""
        if (found := self._applying_to(groups)) is not None:
            self.held_back[run] = _HeldBack(service, groups, found.popleft(), asyncio.Event())

    async def wait(self, run: object) -> None:
        """Wait until a run that is held back may begin. Cancellation-safe."""
        held = self.held_back[run]
        await wait_at_most(held.reservation.left_s, held.may_begin.wait())
        self.held_back.pop(run, None)

    def vacate(self, run: object, service: str) -> None:
        """Record that a run of this service frees its slot.

        If that slot is not reserved, it belongs to the run that has waited longest. The slots of
        other services do not count: the run's own service may be at its share.
        """
        if run in self.held_back:
            self.forget(run)
        elif self.held_back:
            first, held = next(iter(self.held_back.items()))
            if held.service == service and self._applying_to(held.groups) is None:
                self.forget(first)

    def forget(self, run: object) -> None:
        """End the wait of a run, if it has one, and leave its reservation to the next run."""
        if (held := self.held_back.pop(run, None)) is not None:
            held.may_begin.set()
            self.unused.setdefault(held.reservation.groups, deque()).appendleft(held.reservation)

    def _applying_to(self, groups: frozenset[int]) -> deque[SlotReservation] | None:
        for reserved, reservations in list(self.unused.items()):
            while reservations and reservations[0].left_s <= 0:
                reservations.popleft()
            if not reservations:
                del self.unused[reserved]
            elif reservations[0].holds_back(groups):
                return reservations
        return None
