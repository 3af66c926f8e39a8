"""Hands out the slots of the workers that one node has for one deployment.

Leaders on all nodes claim them here, so a worker's limit holds across all partitions. Claims that
find no slot wait in the order of their arrival.

Invariant: no claim waits while a worker that could serve it has room.

Driven by `worker_pool.local_workers`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final, Generic, Protocol, TypeVar

CHOICES_MAX: Final = 8
"""An attempt goes to the best of this many workers, which take turns. So it costs no more with a
thousand workers.
"""


Need = TypeVar("Need")
_Need_contra = TypeVar("_Need_contra", contravariant=True)


class WorkerLoad(Protocol[_Need_contra]):
    """The interface through which the slot queue sees a worker's load and capacity."""

    services: frozenset[str]
    taken: int

    @property
    def has_room(self) -> bool: ...

    def accepts(self, need: _Need_contra, /) -> bool:
        """Whether the worker would give a free concurrency slot to a claim with this need."""
        ...

    def occupy(self, need: _Need_contra, /) -> None: ...

    @property
    def owes_answer(self) -> bool:
        """Whether the worker has not yet begun to answer a request.

        An SDK sends the head of its response at once, so such a worker may have blocked its loop.
        """
        ...


Member = TypeVar("Member", bound=WorkerLoad[Any])
Claim = TypeVar("Claim")


class SlotQueue(Generic[Member, Claim, Need]):
    """The workers of a deployment, and the claims that wait for them."""

    def __init__(self) -> None:
        self.workers = deque[Member]()
        self.claims: dict[Claim, Need] = {}

    def take(self, need: Need) -> Member | None:
        """Take a free concurrency slot for `need`. Returns the slot's worker, or None."""
        free = (worker for worker in self.workers if worker.has_room and worker.accepts(need))
        if len(self.workers) == 1:
            best = next(free, None)
        else:
            best = min(islice(free, CHOICES_MAX), key=_rank, default=None)
            self.workers.rotate(-1)
        if best is not None:
            best.occupy(need)
        return best

    def any_worker(self, service: str | None) -> Member | None:
        """Choose a worker for a request that needs no slot.

        Workers with the most services come first.
        """
        able = [worker for worker in self.workers if service is None or service in worker.services]
        return min(able, key=lambda worker: (-len(worker.services), _rank(worker)), default=None)

    def grants(self, worker: Member) -> Iterator[Claim]:
        """Give the worker's free slots to waiting claims. Call it when a worker may have room."""
        while worker.has_room and (claim := self._first_claim_for(worker)) is not None:
            worker.occupy(self.claims.pop(claim))
            yield claim

    def _first_claim_for(self, worker: Member) -> Claim | None:
        waiting = (claim for claim, need in self.claims.items() if worker.accepts(need))
        return next(waiting, None)


def _rank(worker: WorkerLoad[Any]) -> tuple[bool, int]:
    return worker.owes_answer, worker.taken
