"""Keeps and logs the controller's decisions that took effect. Called by its loop (`driver`)."""

from __future__ import annotations

from collections import deque

import msgspec
import structlog

from restate_node.protocol.controller.cluster_view import ClusterView
from restate_node.protocol.controller.placement import Decision
from restate_node.roles.admin.controller.decision_log import (
    chosen_nodes,
    describe,
    partition_alternatives,
    partition_inputs,
)
from restate_node.runtime.ports import Clock
from restate_node.types.cluster.decision_events import DECISION_EVENTS_MAX, DecisionEvent
from restate_node.types.ids import PartitionId

logger = structlog.get_logger("restate_node.roles.admin.controller.driver")
"""A log filter that names the driver selects all lines of the controller's loop."""


class ControllerEvent(msgspec.Struct, frozen=True):
    """One decision about a partition that took effect."""

    partition: PartitionId
    event: DecisionEvent


class DecisionRecorder:
    """The recent decisions of this node, each with its reason."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._homeless: list[PartitionId] = []
        self._unlogged: dict[str, list[tuple[PartitionId, str]]] = {}
        """Decisions of the present step by their reason."""
        self.events: deque[ControllerEvent] = deque(maxlen=DECISION_EVENTS_MAX)

    def record(self, decision: Decision, view: ClusterView) -> None:
        """Keep a decision, with its inputs and alternatives in the view that led to it."""
        partition, text = decision.partition, describe(decision)
        event = DecisionEvent(
            at_ms=self._clock.unix_ms(),
            decision=text,
            reason=decision.reason,
            inputs=partition_inputs(view, partition),
            alternatives=partition_alternatives(view, partition, chosen_nodes(decision, view)),
        )
        self.events.append(ControllerEvent(partition, event))
        self._unlogged.setdefault(decision.reason, []).append((partition, text))

    def log_decisions(self) -> None:
        """Log one line for each reason, with one example; `restatectl why` shows the others."""
        for reason, decisions in self._unlogged.items():
            partition, text = decisions[0]
            others = {"other_partitions": len(decisions) - 1} if len(decisions) > 1 else {}
            logger.info(
                "controller decision", partition=partition, decision=text, reason=reason, **others
            )
        self._unlogged.clear()

    def warn_of_homeless(self, homeless: list[PartitionId]) -> None:
        """Warn of partitions that cannot be placed, whenever the set of these changes."""
        if homeless and homeless != self._homeless:
            logger.warning(
                "partitions cannot be placed: start more nodes with the worker role, "
                "or lower partition replication",
                partitions=len(homeless),
                first=homeless[0],
            )
        self._homeless = homeless
