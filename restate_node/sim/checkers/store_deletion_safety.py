"""P18: a node deletes a partition store only if another host has at least as much on its disk.

A store counts with its latest flush, whichever process of the host made it, until it is deleted.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.cluster import StoreDeleted
from restate_node.sim.history.events import History, StoreFlushed


def find(history: History) -> Iterator[str]:
    stores = defaultdict[int, dict[str, int]](dict)
    for event in history.events:
        if isinstance(event, StoreFlushed):
            stores[event.partition][event.node.split("#")[0]] = event.lsn
        elif isinstance(event, StoreDeleted):
            others = stores[event.partition]
            deleted = others.pop(event.node.split("#")[0], 0)
            if max(others.values(), default=0) < deleted:
                yield (
                    f"partition {event.partition}: {event.node} deletes its store with LSN "
                    f"{deleted} at {event.at:.3f}s; the other disks have {others}"
                )


CHECKER = Checker("P18", "the last copy of a partition store is never deleted", find)
