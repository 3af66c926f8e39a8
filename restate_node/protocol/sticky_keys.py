"""Chooses the partition key of a call that may run on any partition: one without key, scope and
idempotency key.

A node prefers a partition that it leads, which saves a network hop. It then sends a series of calls
there before it chooses again, as the sticky partitioner of a Kafka producer does. Concurrent calls
therefore share appends, syncs and transactions, however many partitions there are. Over time, all
partitions of the node get the same share.

The call of a handler stays in the handler's partition while that has room: then neither the call
nor its result needs the outbox. Otherwise it goes to any partition, in short series for a large
fan-out. All choices avoid partitions that are unavailable.

The handler's partition has no room while it runs 256 invocations, has no free slot, or is on a full
disk. A delayed call goes to any partition, and so do the calls of an attempt after its first 128.

Driven by `roles.http_ingress.submission` and `roles.worker.invoker.commands`.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum
from functools import lru_cache
from random import Random
from typing import Final

from restate_node.types.partition_keys import SERVICE_BUCKETS, partition_key_of_bucket
from restate_node.types.partitions import KeyRange

SERIES_PER_LIMIT: Final = 16
"""A node runs a limited number of invocations at a time. A series is this many times shorter, so
that slow calls do not wait on one node while others are idle.
"""
SERIES_CALLS_MAX: Final = 64
FAN_OUT_SERIES_CALLS: Final = 16
DRAWS_MAX: Final = 32
RANGES_MAX: Final = 4096


class Locality(IntEnum):
    """How far away the leader of a partition is."""

    LOCAL = 0
    REMOTE = 1
    UNAVAILABLE = 2
    """The partition has no leader, or takes no new work."""


def available_key(service: str, distance: Callable[[int], Locality], rng: Random) -> int:
    """A random partition key for the service, if possible one whose partition is available."""
    key = _draw(service, rng)
    for _ in range(DRAWS_MAX):
        if distance(key) is not Locality.UNAVAILABLE:
            break
        key = _draw(service, rng)
    return key


def key_within(service: str, keys: KeyRange, rng: Random) -> int | None:
    """A random partition key for the service within `keys`, or None.

    With many partitions, a range may contain none of the service's keys.
    """
    within = _keys_within(service, keys)
    return rng.choice(within) if within else None


@lru_cache(maxsize=RANGES_MAX)
def _keys_within(service: str, keys: KeyRange) -> tuple[int, ...]:
    every = (partition_key_of_bucket(service, bucket) for bucket in range(SERVICE_BUCKETS))
    return tuple(key for key in every if key in keys)


class FanOutKeys:
    """Gives the calls of a large fan-out one partition key per service, for a series of calls."""

    def __init__(self, distance: Callable[[int], Locality], rng: Random) -> None:
        self._distance = distance
        self._rng = rng
        self._chosen: dict[str, int] = {}
        self._calls = 0

    def next(self, service: str) -> int:
        """The key for the next call."""
        if self._calls % FAN_OUT_SERIES_CALLS == 0:
            self._chosen.clear()
        self._calls += 1
        if service not in self._chosen:
            self._chosen[service] = available_key(service, self._distance, self._rng)
        return self._chosen[service]


class StickyKeys:
    """Reuses one partition key per service for a series of calls, then chooses a new one."""

    def __init__(
        self, distance: Callable[[int], Locality], rng: Random, concurrency_limit: int
    ) -> None:
        self._distance = distance
        self._rng = rng
        self._chosen: dict[str, tuple[Locality, int]] = {}
        self._calls = 0
        self.fit_to(concurrency_limit)

    def fit_to(self, concurrency_limit: int) -> None:
        """Set how many calls in a row share a partition key, from the node's concurrency limit."""
        self._series_calls = max(1, min(concurrency_limit // SERIES_PER_LIMIT, SERIES_CALLS_MAX))

    def next(self, service: str) -> int:
        """The partition key for the service's next call.

        A new key is chosen early if the partition's leader moves further away or is unavailable.
        """
        if self._calls % self._series_calls == 0:
            self._chosen.clear()
        self._calls += 1
        if (chosen := self._chosen.get(service)) is not None:
            distance, key = chosen
            if self._distance(key) <= distance < Locality.UNAVAILABLE:
                return key
        _, key = self._chosen[service] = self._nearest(service)
        return key

    def _nearest(self, service: str) -> tuple[Locality, int]:
        drawn: dict[Locality, int] = {}
        for _ in range(DRAWS_MAX):
            key = _draw(service, self._rng)
            drawn[self._distance(key)] = key
            if Locality.LOCAL in drawn:
                break
        return min(drawn.items())


def _draw(service: str, rng: Random) -> int:
    return partition_key_of_bucket(service, rng.randrange(SERVICE_BUCKETS))
