"""Compares the health check of each node with its answers. It shares no code with the product.

G1  from 30 s after a fault begins, a node that passes its health check serves all partitions
G2  by then, a majority of the hosts passes the health check
G3  from then on no leader moves; under a harmless fault, none moves at all
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

FAILOVER_SECONDS_MAX: Final = 30.0


@dataclass(frozen=True, slots=True)
class NodeAnswers:
    """What a load balancer and its clients have seen of one node."""

    node: str
    host: str
    is_healthy: bool
    unserved: tuple[int, ...]
    """The partitions whose call got no answer in time."""


@dataclass(frozen=True, slots=True)
class Round:
    """The results of one round of calls, one through each node to each partition."""

    at: float
    """Seconds since the fault began."""
    nodes: Sequence[NodeAnswers]
    elections: int
    """The new leaders since the fault began."""


def violations(rounds: Sequence[Round], *, is_harmless: bool = False) -> Iterator[str]:
    """The violated invariants, earliest first."""
    counted = [one for one in rounds if is_harmless or one.at >= FAILOVER_SECONDS_MAX]
    assert counted, "the fault lasts long enough to be judged"
    for one in counted:
        healthy = [node for node in one.nodes if node.is_healthy]
        is_due = one.at >= FAILOVER_SECONDS_MAX
        for node in (node for node in healthy if node.unserved and is_due):
            yield (
                f"G1 violated: after {one.at:.0f} s, {node.node} passes its health check, but "
                f"does not serve the partitions {list(node.unserved)}"
            )
        hosts = sorted({node.host for node in healthy})
        if 2 * len(hosts) <= len({node.host for node in one.nodes}):
            yield f"G2 violated: after {one.at:.0f} s, only {hosts} pass the health check"
    if moves := counted[-1].elections - (0 if is_harmless else counted[0].elections):
        yield f"G3 violated: {moves} new leaders from {counted[0].at:.0f} s on"
