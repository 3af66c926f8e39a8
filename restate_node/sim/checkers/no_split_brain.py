"""M6: nodes that know each other form one cluster, whatever the order of their addresses and
starts.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.events import History, NodeReady


def find(history: History) -> Iterator[str]:
    first: NodeReady | None = None
    for ready in history.of(NodeReady):
        first = first or ready
        if ready.cluster != first.cluster:
            yield (
                f"{first.node} (ready at {first.at:.3f}s) and {ready.node} (ready at "
                f"{ready.at:.3f}s) belong to different clusters"
            )


CHECKER = Checker("M6", "there is one provisioned cluster", find)
