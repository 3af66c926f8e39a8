"""Decides whether a service may start another run, so that none takes the last slots of a node.

A service may hold seven slots for each one that is free, and a deployment fifteen:

    alone          7/8 of the slots
    a second one   7/8 of the rest, until runs of the first one end; then both get the same share

This is the dynamic threshold by which switches share their buffers (Choudhury and Hahne, 1998). It
needs no list of services, and leaves few slots unused.

A handler that holds less than a sixteenth of the free slots may exceed both shares. So the backlog
of one handler does not stop the other handlers of its service.

Driven by `roles.worker.invoker.slots`.
"""

from __future__ import annotations

from typing import Final, TypeVar

import msgspec

from restate_node.protocol.invocation.run_queue import Line

PER_FREE_SLOT_OF_SERVICE: Final = 7
PER_FREE_SLOT_OF_DEPLOYMENT: Final = 15
FREE_SLOTS_PER_EXTRA_RUN: Final = 16
ALWAYS_SHARED_FROM: Final = 1000
"""A node with this many slots keeps some free for services that are not registered yet."""

_Name = TypeVar("_Name")


class SlotOwner(msgspec.Struct, frozen=True, gc=False):
    """The service, deployment and handler against which a concurrency slot is counted.

    The deployment is the one that gets the service's new calls.
    """

    service: str
    deployment: str
    line: Line | None = None
    """The line of the run's handler. None asks for the share of the whole service."""


class FairShareLimiter:
    """Shares a node's concurrency slots fairly among services and deployments."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.taken = 0
        self._services: dict[str, int] = {}
        self._deployments: dict[str, int] = {}
        self._lines: dict[Line | None, int] = {}

    def held_by(self, service: str) -> int:
        return self._services.get(service, 0)

    def may_take(self, holder: SlotOwner, *, is_only_service: bool) -> bool:
        """Whether the holder may take one more slot.

        A service that holds none gets any free slot.
        """
        free = self.limit - self.taken
        if free > 1 and free > self.taken:  # Below half of the limit, no share is used up.
            return True
        held = self.held_by(holder.service)
        if not held or (is_only_service and self.limit < ALWAYS_SHARED_FROM):
            return free > 0
        if holder.line and self._lines.get(holder.line, 0) < free // FREE_SLOTS_PER_EXTRA_RUN:
            return True
        return (
            free > 1
            and held < free * PER_FREE_SLOT_OF_SERVICE
            and self._deployments.get(holder.deployment, 0) < free * PER_FREE_SLOT_OF_DEPLOYMENT
        )

    def take(self, holder: SlotOwner) -> None:
        self.taken += 1
        self._lines[holder.line] = self._lines.get(holder.line, 0) + 1
        self._services[holder.service] = self._services.get(holder.service, 0) + 1
        self._deployments[holder.deployment] = self._deployments.get(holder.deployment, 0) + 1

    def release(self, holder: SlotOwner) -> None:
        self.taken -= 1
        _count_down(self._lines, holder.line)
        _count_down(self._services, holder.service)
        _count_down(self._deployments, holder.deployment)


def _count_down(counts: dict[_Name, int], name: _Name) -> None:
    if (left := counts.pop(name) - 1) > 0:
        counts[name] = left
