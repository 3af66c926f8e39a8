"""The node that should lead each partition, as the controller's loop (`driver`) remembers it.

A controller remembers the leaders that it appointed; a new controller learns them from the
processors that lead. Appointing a leader needs no metadata store, so leaders move even while writes
must wait. The controller waits a moment for an appointed node before it appoints another one,
because processors of a new partition report one after the other.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from typing import Final

import msgspec

from restate_node.protocol.controller.leaders import AppointLeader
from restate_node.roles.admin.controller.epochs import EpochCache
from restate_node.roles.admin.controller.liveness import Liveness
from restate_node.runtime.ports import Clock
from restate_node.types.ids import GenerationalNodeId, PartitionId, PlainNodeId
from restate_node.types.messages.processors import DetailedRunMode, ProcessorStatus

APPOINTMENT_GRACE_S: Final = 1.0
"""How long a partition without a leader waits for its appointed leader."""
TAKEOVER_GRACE_S: Final = 10.0
"""How long an appointed node may take while the former leader still works: a busy node is slow."""


class _Target(msgspec.Struct, frozen=True):
    """The node that should lead a partition.

    `since` is the time of its appointment. It is unset if the node was already leading.
    """

    node: GenerationalNodeId
    since: float = -inf


class Appointments:
    """The target leaders of all partitions."""

    def __init__(self, liveness: Liveness, epochs: EpochCache, clock: Clock) -> None:
        self._liveness = liveness
        self._epochs = epochs
        self._clock = clock
        self._targets: dict[PartitionId, _Target] = {}

    def leaders(self) -> dict[PartitionId, GenerationalNodeId]:
        """The target leader of each partition that has one."""
        return {partition: target.node for partition, target in self._targets.items()}

    @property
    def is_empty(self) -> bool:
        return not self._targets

    def forget(self) -> None:
        self._targets = {}

    def appoint(self, decision: AppointLeader) -> bool:
        """Make the decision's node the target leader of its partition.

        Returns False if the node is dead or is already the target, or if the current target is
        still in its grace period.
        """
        node = self._life_of(decision.node)
        present = self._targets.get(decision.partition)
        if node is None or (present is not None and present.node == node):
            return False
        if self._has_grace(decision.partition, APPOINTMENT_GRACE_S):
            return False
        self._targets[decision.partition] = _Target(node, self._clock.monotonic())
        return True

    def adopt(self, statuses: Iterable[tuple[GenerationalNodeId, ProcessorStatus]]) -> None:
        """Where the target leader does not lead, make the actual leader the target.

        This includes a target that is an older generation of the actual leader.
        """
        leading: dict[PartitionId, list[tuple[int, GenerationalNodeId]]] = {}
        for node, status in statuses:
            if status.detailed_mode is not DetailedRunMode.FOLLOWER:
                claim = (status.observed_epoch or 0, node)
                leading.setdefault(status.partition, []).append(claim)
        for partition, claims in leading.items():
            if self._has_grace(partition, TAKEOVER_GRACE_S):
                continue
            target = self._targets.get(partition)
            if target is None or all(node != target.node for _, node in claims):
                self._targets[partition] = _Target(max(claims)[1])

    def _has_grace(self, partition: PartitionId, grace_s: float) -> bool:
        """Whether the partition's target leader is still in its grace period to take over.

        A target that has died or lost its replica gets no grace period, because it will never take
        over.
        """
        target, known = self._targets.get(partition), self._epochs.known(partition)
        if target is None or self._clock.monotonic() - target.since >= grace_s:
            return False
        epoch = None if known is None else known.metadata
        is_removed = epoch is not None and target.node.id not in epoch.replicas
        return target.node in self._liveness.alive.value and not is_removed

    def _life_of(self, node: PlainNodeId) -> GenerationalNodeId | None:
        return next((life for life in self._liveness.alive.value if life.id == node), None)
