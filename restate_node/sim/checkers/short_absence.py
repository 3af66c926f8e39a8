"""C9: a host that is away for less than the replacement delay moves no data.

No other node takes its replicas, and after its return it continues from its own stores and the log.
"""

from __future__ import annotations

from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.cluster import RebootEnded, RebootStarted, StoreRequested
from restate_node.sim.history.events import History


def find(history: History) -> Iterator[str]:
    if (reboot := history.last(RebootStarted)) is None:
        return
    for request in history.of(StoreRequested):
        if request.at >= reboot.at:
            yield (
                f"partition {request.partition}: {request.node} needs a store at "
                f"{request.at:.3f}s, after the reboot of {reboot.host} at {reboot.at:.3f}s"
            )
    if (end := history.last(RebootEnded)) is not None and not end.has_recovered:
        yield f"the cluster has not recovered from the reboot of {reboot.host} by {end.at:.3f}s"


CHECKER = Checker("C9", "no store is copied for a short absence", find)
