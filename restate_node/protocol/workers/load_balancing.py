"""Decides at which node a leader claims the next slot for its waiting attempts.

A claim belongs to no attempt: the first slot that any node grants goes to the oldest attempt. So no
attempt waits at one node while another has room.

    a node that is not known to be full    gets one claim for each attempt, the least loaded first
    a full node                            keeps a few claims, which wait there for a free slot

Driven by `worker_pool.wait_queue`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, Protocol, TypeVar

ASKED_MAX: Final = 256
QUEUED_MAX: Final = 8
"""The claims that a full node keeps: enough to bridge a round trip, and so few that the leaders of
all nodes take turns."""
LOCAL_BIAS: Final = 2
"""The bias for workers of the leader's own node, which get up to twice the load, because a relay
costs CPU time."""


class CandidateNode(Protocol):
    """A node with workers for the service, as this leader sees it."""

    workers: int
    is_local: bool
    is_full: bool

    @property
    def claim_count(self) -> int: ...

    @property
    def running(self) -> int:
        """The number of attempts that this leader's node is running on the candidate node."""
        ...


Candidate = TypeVar("Candidate", bound=CandidateNode)


def next_source(sources: Iterable[Candidate], waiting: int) -> Candidate | None:
    """The node at which to claim one more worker slot for the `waiting` attempts.

    None if there are enough claims.
    """
    with_room: list[Candidate] = []
    short, uncovered = None, waiting
    for source in sources:
        if not source.is_full:
            uncovered -= source.claim_count
            if source.claim_count < ASKED_MAX:
                with_room.append(source)
        elif source.claim_count < min(waiting, QUEUED_MAX):
            short = source
    if uncovered <= 0:
        return None
    return min(with_room, key=_load, default=short)


def _load(source: CandidateNode) -> tuple[float, bool]:
    share = source.workers * (LOCAL_BIAS if source.is_local else 1)
    return (source.running + source.claim_count) / share, not source.is_local
