"""V6: if one disk hangs or is slow and nothing else is wrong, its node soon leads nothing and turns
clients away, while all partitions take writes. When the disk works again, so does the node.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from restate_node.sim.checkers.checker import Checker
from restate_node.sim.history.disks import FailingDiskObserved, RecoveredDiskObserved
from restate_node.sim.history.events import History

SECONDS_MAX: Final = 15.0


def find(history: History) -> Iterator[str]:
    for seen in history.of(FailingDiskObserved):
        when = f"at {seen.at:.3f}s, {SECONDS_MAX:.0f}s after the disk of {seen.process} failed"
        if seen.duties:
            yield f"{when}, that node has {', '.join(seen.duties)}"
        if seen.is_ready:
            yield f"{when}, that node is ready"
        if seen.unanswered:
            yield f"{when}, the partitions {list(seen.unanswered)} take no writes"
    for later in history.of(RecoveredDiskObserved):
        if not later.is_ready:
            yield f"{later.process} is not ready at {later.at:.3f}s, although its disk works again"


CHECKER = Checker("V6", "all leaders leave a failing disk within 15 s, and calls go on", find)
