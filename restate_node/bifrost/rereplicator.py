"""Moves the ended segments of the logs that this node writes. `protocol.log.rereplication` decides,
and explains why that is safe.

    for each target: seal, copy and compare (`replicated.loglet_repair`)
        ─▶ give all targets the trim point ─▶ compare-and-swap of the chain

A move changes the chain only at its end. So it can be interrupted at any point, and run by two
nodes at once. The next attempt does not copy again what a target already has.

Limit: one segment at a time, with one read in flight.
"""

from __future__ import annotations

import asyncio
from random import Random
from typing import Final

import structlog

from restate_node.bifrost.auto_reconfiguration import AutoReconfigurer
from restate_node.bifrost.chain_writer import ChainWriter
from restate_node.bifrost.errors import LogUnavailable
from restate_node.bifrost.repair_progress import RepairProgress, RepairRefused
from restate_node.bifrost.replicated.loglet_repair import (
    ANSWER_TIMEOUT_S,
    LogletRepair,
    TargetFailed,
)
from restate_node.cluster.membership import Membership
from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.fabric.fabric import Fabric
from restate_node.fabric.fanout import ask_each
from restate_node.protocol.log.chain import ChainEdited, MoveSegment, TrimLog
from restate_node.protocol.log.rereplication import RereplicationPlan, next_move
from restate_node.runtime.waiters import wait_at_most
from restate_node.runtime.watch import first_change, revisions
from restate_node.types.cluster.decision_events import DecisionEvent
from restate_node.types.ids import GenerationalNodeId, LogId, loglet_text, nodes_text
from restate_node.types.log.offsets import LogletOffset, Lsn, to_lsn
from restate_node.types.messages.gossip import NodeLiveness
from restate_node.types.messages.log import LogletHeader, Seal, TrimLoglet, TrimReply
from restate_node.types.nodes import StorageState

logger = structlog.get_logger(__name__)

ROUND_S: Final = 5.0
SETTLE_S: Final = 0.5
"""The pause after a change of metadata, in which the open segments move first."""


class Rereplicator:
    """Re-replicates the ended segments of the logs that this node writes.

    It gets the logs from `reconfigurer`, and adds each move to the reconfigurer's events. `run` is
    a task of the node.
    """

    def __init__(
        self,
        metadata: MetadataCache,
        chain_writer: ChainWriter,
        fabric: Fabric,
        reconfigurer: AutoReconfigurer,
        membership: Membership,
        rng: Random,
    ) -> None:
        self._metadata = metadata
        self._chain_writer = chain_writer
        self._fabric = fabric
        self._reconfigurer = reconfigurer
        self._membership = membership
        self._rng = rng
        self._problems: dict[LogId, str] = {}
        """The first problem of each log in the last round. It is reported once."""

    async def run(self, *, follows_replication: bool) -> None:
        """Run until cancelled. Cancellation is safe at any point."""
        while True:
            # Before the moves, or a change during them would wait for the next round.
            seen = revisions(self._metadata.logs, self._metadata.nodes)
            for log in sorted(self._reconfigurer.logs):
                await self._move_all(log, follows_replication)
            # Only saves rounds while nothing changes: the sleep alone prevents a busy loop.
            # The sleep comes second only for fairness: it lets the open segments move first.
            await wait_at_most(ROUND_S, first_change(*seen))
            await asyncio.sleep(SETTLE_S)

    async def _move_all(self, log: LogId, follows_replication: bool) -> None:
        """Move each segment of the log that needs it. A failed move does not hold up the others."""
        before, problem = None, ""
        while move := self._next(log, before, follows_replication):
            before = move.work.base_lsn
            try:
                await self._move(move)
            except (RepairRefused, TargetFailed, LogUnavailable) as error:
                if not problem and str(error) != self._problems.get(log):
                    logger.warning("segment not moved", loglet=_name(move), reason=str(error))
                    self._record(log, f"loglet {_name(move)} cannot move yet", str(error))
                problem = problem or str(error)
        self._problems[log] = problem

    def _next(
        self, log: LogId, before: Lsn | None, follows_replication: bool
    ) -> RereplicationPlan | None:
        if log not in self._reconfigurer.logs:
            # Only saves load: another node writes the log now, and would copy the same segments.
            return None
        states = self._membership.states.value
        return next_move(
            log,
            self._metadata.logs.value,
            self._metadata.nodes.value,
            [node for node, state in states.items() if state is NodeLiveness.DEAD],
            self._membership.full_disks(),
            before=before,
            follows_replication=follows_replication,
        )

    async def _move(self, move: RereplicationPlan) -> None:
        """Move a segment to new log servers: seal it there, copy it, and update the chain.

        Raises RepairRefused, TargetFailed, LogUnavailable.
        """
        work, generations = move.work, self._generations(move)
        # The order of seal and copy is free, but the chain must not change before both. A target
        # without the seal could still accept stores of the former sequencer.
        await self._seal(move)
        trim_point = await self._copy(move)
        last = LogletOffset(work.end - 1)
        if trim_point >= last:
            # An empty log server cannot keep a trim point, and the chain needs no such segment.
            await self._chain_writer.edit(TrimLog(work.log, to_lsn(work.base_lsn, last)))
        elif trim_point == 0 or await self._trim(move, trim_point):
            # Without the trim point, the targets could not tell trimmed records from lost ones.
            if self._generations(move) != generations:
                raise LogUnavailable("a log server restarted, and may have lost its new copies")
            await self._commit(move)
        else:
            raise LogUnavailable(f"not all of {nodes_text(move.targets)} confirmed the trim point")
        chain = self._metadata.logs.value.chain(work.log)
        if chain is not None and chain.head.base_lsn > work.base_lsn:
            await self._trim(move, last)  # the log was trimmed meanwhile, without the new copies

    async def _seal(self, move: RereplicationPlan) -> None:
        """Seal the loglet on its new log servers, so that they too reject its sequencer."""
        request = Seal(move.params.loglet_id, move.params.sequencer)
        async for node, answer in ask_each(
            self._fabric, move.targets, request, LogletHeader, timeout_s=ANSWER_TIMEOUT_S
        ):
            if not (isinstance(answer, LogletHeader) and answer.sealed):
                raise LogUnavailable(f"N{node} did not confirm the seal")

    async def _copy(self, move: RereplicationPlan) -> LogletOffset:
        """Copy the segment to each target. Returns the highest trim point of the segment."""
        nodes, trim_point = self._metadata.nodes.value, LogletOffset(0)
        for target in move.targets:
            progress = RepairProgress(dry_run=False, before=StorageState.READ_WRITE)
            copy = LogletRepair(move.work, target, nodes, self._fabric, self._rng, progress)
            trim_point = max(trim_point, await copy.run())
        return trim_point

    async def _trim(self, move: RereplicationPlan, point: LogletOffset) -> bool:
        """Trim the segment on all targets. Returns whether all have confirmed the trim."""
        request = TrimLoglet(move.params.loglet_id, point, move.work.end)
        answers = ask_each(
            self._fabric, move.targets, request, TrimReply, timeout_s=ANSWER_TIMEOUT_S
        )
        return all(
            [isinstance(one, TrimReply) and one.trim_point >= point async for _, one in answers]
        )

    async def _commit(self, move: RereplicationPlan) -> None:
        log, params = move.work.log, move.params
        if isinstance(
            await self._chain_writer.edit(MoveSegment(log, move.work.params, params)), ChainEdited
        ):
            copies = f"{params.replication} on {nodes_text(params.nodeset)}"
            logger.info("segment moved", loglet=_name(move), to=copies, reason=move.reason)
            self._record(log, f"loglet {_name(move)} moves to {copies}", move.reason)

    def _generations(self, move: RereplicationPlan) -> list[GenerationalNodeId]:
        nodes = self._metadata.nodes.value.all_nodes()
        return [node.current_generation for node in nodes if node.id in move.targets]

    def _record(self, log: LogId, decision: str, reason: str) -> None:
        event = DecisionEvent(self._membership.clock.unix_ms(), decision, reason)
        self._reconfigurer.events.append((log, event))


def _name(move: RereplicationPlan) -> str:
    return loglet_text(move.params.loglet_id)
