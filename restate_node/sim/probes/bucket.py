"""Records which snapshots the repository names, from the objects themselves.

All nodes rely on `latest.json`. It is parsed here without the reader of the product.
"""

from __future__ import annotations

import json
from typing import Final

from restate_node.sim.history.events import SnapshotsRetained
from restate_node.sim.history.recorder import Recorder

LATEST: Final = "latest.json"


class BucketProbe:
    """Observes each object that is written to the bucket, and records what `latest.json` names."""

    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder
        self.archived: dict[int, int] = {}
        """By partition, the LSN that all its retained snapshots include."""

    def __call__(self, key: str, content: bytes) -> None:
        *_, partition, name = key.split("/")
        if name != LATEST:
            return
        found = json.loads(content)
        kept = found.get("retained_snapshots") or [found]
        lsns = tuple(int(snapshot["min_applied_lsn"]) for snapshot in kept)
        self.archived[int(partition)] = min(lsns)
        self._recorder.add(SnapshotsRetained(self._recorder.now(), int(partition), lsns))
