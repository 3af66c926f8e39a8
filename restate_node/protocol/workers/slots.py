"""Hands out the slots of the workers that one node has for one deployment.

Leaders on all nodes claim them here, so a worker's limit holds across all partitions. Claims that
find no slot wait in the order of their arrival.

Invariant: no claim waits while a worker that could serve it has room.

Driven by `workers.local_workers`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import islice
from typing import Final, Generic, Protocol, TypeVar

CHOICES_MAX: Final = 8
"""An attempt goes to the best of so many workers, which take turns. So it costs no more with a
thousand workers.
"""


class Load(Protocol):
    """A worker, as far as slots go."""

    services: frozenset[str]
    taken: int

    @property
    def has_room(self) -> bool: ...

    @property
    def owes_answer(self) -> bool:
        """An SDK sends its head at once, so a worker that owes one may have blocked its loop."""
        ...


Member = TypeVar("Member", bound=Load)
Claim = TypeVar("Claim")


class SlotQueue(Generic[Member, Claim]):
    """The workers of a deployment, and the claims that wait for them."""

    def __init__(self) -> None:
        self.workers = deque[Member]()
        self.claims: dict[Claim, str] = {}
        """With the service of each."""

    def take(self, service: str) -> Member | None:
        """Take a slot for the service, if there is one."""
        free = (worker for worker in self.workers if worker.has_room and service in worker.services)
        if len(self.workers) == 1:
            best = next(free, None)
        else:
            best = min(islice(free, CHOICES_MAX), key=_rank, default=None)
            self.workers.rotate(-1)
        if best is not None:
            best.taken += 1
        return best

    def any_worker(self, service: str | None) -> Member | None:
        """A worker for a request that needs no slot. Without a service, one with the most."""
        able = [worker for worker in self.workers if service is None or service in worker.services]
        return min(able, key=lambda worker: (-len(worker.services), _rank(worker)), default=None)

    def grants(self, worker: Member) -> Iterator[Claim]:
        """Give the worker's free slots to waiting claims. Call it when a worker may have room."""
        while worker.has_room and (claim := self.first_claim_for(worker)) is not None:
            del self.claims[claim]
            worker.taken += 1
            yield claim

    def first_claim_for(self, worker: Member) -> Claim | None:
        waiting = (claim for claim, service in self.claims.items() if service in worker.services)
        return next(waiting, None)


def _rank(worker: Load) -> tuple[bool, int]:
    return worker.owes_answer, worker.taken
