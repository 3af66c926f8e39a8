"""The start of a new cluster, chosen by the seed: the addresses that nodes know, and the founder.

    addresses   the same list for all, their own address first, in any order, or one name for all
    founders    nodes with auto-provision, or nodes at which an operator runs `restatectl provision`
    starts      the order, and the seconds between two starts
    death     a node that is killed while the cluster forms, and starts again

A shared name resolves to the nodes that have started. Each host gets its own address first, and
sometimes no others.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from random import Random
from typing import Final

SHARED_NAME: Final = "cluster"
PAUSE_SECONDS_MAX: Final = (0.3, 0.3, 3.0)


class SeedListKind(Enum):
    """The content of `metadata-client.addresses`."""

    SAME = "the same for all"
    OWN_FIRST = "their own address first"
    SHUFFLED = "in any order"
    ONE_NAME = "one name for all"


@dataclass(frozen=True, slots=True)
class EarlyCrash:
    """A node dies while the cluster forms."""

    host: str
    after_seconds: float
    down_seconds: float


@dataclass(frozen=True, slots=True)
class Formation:
    """How the cluster of one run forms."""

    known: Mapping[str, Sequence[str]]
    """The list of each host, as names of hosts, or the shared name."""
    starts: tuple[tuple[str, float], ...]
    """Hosts in order, with the seconds before each start."""
    automatic: frozenset[str]
    ordered: tuple[str, ...] = ()
    """Where an operator provisions the cluster, all at once."""
    death: EarlyCrash | None = None


def plain(hosts: Sequence[str]) -> Formation:
    """The formation from the manual: all nodes know all addresses, and the first provisions."""
    starts = tuple((host, 0.0) for host in hosts)
    return Formation({host: tuple(hosts) for host in hosts}, starts, frozenset(hosts[:1]))


def choose(hosts: Sequence[str], rng: Random) -> Formation:
    """Draw how the cluster forms: known addresses, order of starts, founders, and an early
    crash.
    """
    lists = rng.choice(tuple(SeedListKind))
    gap = rng.choice(PAUSE_SECONDS_MAX)
    order = rng.sample(hosts, len(hosts))
    founders = rng.sample(hosts, rng.choice((1, 1, len(hosts))))
    is_automatic = rng.random() < 0.6
    death = EarlyCrash(rng.choice(hosts), rng.uniform(0, 2), rng.uniform(0.1, 3))
    return Formation(
        {host: _known(lists, host, hosts, rng) for host in hosts},
        tuple((host, rng.uniform(0, gap)) for host in order),
        frozenset(founders if is_automatic else ()),
        () if is_automatic else tuple(founders),
        death if rng.random() < 0.4 else None,
    )


def _known(lists: SeedListKind, host: str, hosts: Sequence[str], rng: Random) -> tuple[str, ...]:
    match lists:
        case SeedListKind.SAME:
            return tuple(hosts)
        case SeedListKind.OWN_FIRST:
            return (host, *(other for other in hosts if other != host))
        case SeedListKind.SHUFFLED:
            return tuple(rng.sample(hosts, len(hosts)))
        case SeedListKind.ONE_NAME:
            return (SHARED_NAME,)


def name_service(
    started: Callable[[], Sequence[str]], rng: Random
) -> Callable[[str], tuple[str, ...]]:
    """Simulate DNS for the name that all hosts share.

    The returned lookup gives the asking host, and all or some of the other hosts that have started
    by then.
    """

    def lookup(asking: str) -> tuple[str, ...]:
        others = [host for host in started() if host != asking]
        shown = others if rng.random() < 0.7 else rng.sample(others, len(others) // 2)
        return (asking, *shown)

    return lookup
