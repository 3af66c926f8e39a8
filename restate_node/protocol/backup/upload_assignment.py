"""Decides which worker node uploads which logs, in a round that is too large for the uploader
alone.

Each leader gets the logs of its partitions, because it has their newest records in its memory. The
uploader keeps all others: its own, those without a leader, and those of a leader that has failed
lately. So a leader that cannot upload delays few rounds.

Driven by `roles.worker.backup.distributed_upload`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final, NamedTuple

from restate_node.types.backoff import Backoff
from restate_node.types.ids import GenerationalNodeId, PartitionId
from restate_node.types.messages.gossip import Leadership

LEADER_BACKOFF: Final = Backoff(first_s=10.0, longest_s=300.0)


class _BackoffState(NamedTuple):
    failures: int
    until_s: float


class UploadAssigner:
    """Assigns each log's upload to its leader, and backs off from leaders that have failed.

    The backoff ends when the leader's node restarts.
    """

    def __init__(self, uploader: GenerationalNodeId) -> None:
        self._uploader = uploader
        self._pauses: dict[GenerationalNodeId, _BackoffState] = {}

    def divide(
        self,
        logs: Iterable[PartitionId],
        leaders: Mapping[PartitionId, Leadership],
        alive: Collection[GenerationalNodeId],
        now_s: float,
    ) -> dict[GenerationalNodeId, list[PartitionId]]:
        """Assign each log to the node that uploads it: its leader if possible, else the uploader.

        Each node's logs stay in the given order.
        """
        self._pauses = {node: pause for node, pause in self._pauses.items() if node in alive}
        able = set(alive) - {node for node, pause in self._pauses.items() if now_s < pause.until_s}
        shares: dict[GenerationalNodeId, list[PartitionId]] = {}
        for log in logs:
            leader = leaders.get(log)
            is_able = leader is not None and leader.node in able and not leader.has_ended
            shares.setdefault(leader.node if leader and is_able else self._uploader, []).append(log)
        return shares

    def failed(self, leader: GenerationalNodeId, now_s: float) -> None:
        """Record that a leader has failed to upload, and back off from it.

        It is assigned no logs for a while. The backoff grows with each failure in a row.
        """
        failures = self._pauses[leader].failures if leader in self._pauses else 0
        self._pauses[leader] = _BackoffState(
            failures + 1, now_s + LEADER_BACKOFF.exact_pause_s(failures)
        )

    def succeeded(self, leader: GenerationalNodeId) -> None:
        self._pauses.pop(leader, None)
