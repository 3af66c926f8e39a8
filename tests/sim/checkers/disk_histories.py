"""Good and bad histories for the checker of failing disks."""

from __future__ import annotations

from restate_node.sim.history.disks import FailingDiskObserved, RecoveredDiskObserved
from restate_node.sim.history.events import Event

LEFT = FailingDiskObserved(15.0, "n2#1", (), False, ())

GOOD: dict[str, list[list[Event]]] = {"V6": [[LEFT, RecoveredDiskObserved(26.0, "n2#1", True)]]}
BAD: dict[str, list[list[Event]]] = {
    "V6": [
        [FailingDiskObserved(15.0, "n2#1", ("the controller",), False, ())],
        [FailingDiskObserved(15.0, "n2#1", (), True, ())],
        [FailingDiskObserved(15.0, "n2#1", (), False, (1,))],
        [LEFT, RecoveredDiskObserved(38.0, "n2#1", False)],
    ]
}
