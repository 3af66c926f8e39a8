"""Moves the logs that this node writes to better segments. `protocol.log.placement` decides.

This runs on the nodes of partition leaders, because a leader appends without a network hop only if
its own node sequences the log. A change of nodes, storage states or the default replication starts
a round at once; otherwise a round starts every few seconds. One round changes at most a third of
the logs, so that a change of the cluster does not interrupt all appends together. `events` keeps
the changes that were made.

While nothing else changes, the writers also even out the logs of the log servers
(`protocol.log.balance`). Together they move about one log in a round.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Collection
from random import Random
from typing import Final

import structlog

from restate_node.bifrost.errors import LogUnavailable, ReconfigurationError, UnknownLog
from restate_node.bifrost.log import Bifrost, SegmentRequest
from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.protocol.log.balance import next_move, writer_count
from restate_node.protocol.log.placement import ReconfigureLog, judge_log
from restate_node.protocol.log.placement_reasons import log_alternatives, log_inputs
from restate_node.runtime.watch import Watch, first_change, revisions
from restate_node.types.cluster.decision_events import DECISION_EVENTS_MAX, DecisionEvent
from restate_node.types.ids import LogId, PlainNodeId, SegmentIndex, plain_text
from restate_node.types.log.chains import Chain, ReplicatedSegment

logger = structlog.get_logger(__name__)

ROUND_S: Final = 5.0
SETTLE_S: Final = 0.3
SHARE_OF_LOGS: Final = 3


class AutoReconfigurer:
    """Reconfigures the logs that this node writes, when a better placement exists.

    `run` is a task of the node.
    """

    def __init__(
        self,
        bifrost: Bifrost,
        metadata: MetadataCache,
        rng: Random,
        full_disks: Callable[[], Collection[PlainNodeId]] = tuple,
        dead: Callable[[], Collection[PlainNodeId]] = tuple,
    ) -> None:
        self._dead = dead
        self._bifrost = bifrost
        self._metadata = metadata
        self._rng = rng
        self._full_disks = full_disks
        self._logs: set[LogId] = set()
        self._tails: dict[LogId, SegmentIndex] = {}
        """The last segment of each of these logs, as of the last round."""
        self._added = Watch(None)
        self.events: deque[tuple[LogId, DecisionEvent]] = deque(maxlen=DECISION_EVENTS_MAX)

    @property
    def logs(self) -> frozenset[LogId]:
        """The logs that this node writes."""
        return frozenset(self._logs)

    def events_of(self, log: LogId) -> list[DecisionEvent]:
        """The changes that this node made to a log, oldest first."""
        return [event for about, event in self.events if about == log]

    def maintain(self, log: LogId) -> None:
        """Add a log: this node writes it from now on."""
        self._logs.add(log)
        self._added.touch()

    def leave(self, log: LogId) -> None:
        """Remove a log: this node no longer writes it."""
        self._logs.discard(log)
        self._tails.pop(log, None)

    async def run(self) -> None:
        """Run until cancelled. Cancellation during a reconfiguration is safe: the next appender
        resumes it.
        """
        quiet_rounds = 0
        while True:
            inputs = self._inputs()
            if await self._round() or await self._changed(inputs):
                quiet_rounds = 0
                await asyncio.sleep(SETTLE_S * self._rng.uniform(0.5, 1.5))
            elif (quiet_rounds := quiet_rounds + 1) >= writer_count(self._metadata.logs.value):
                quiet_rounds = 0
                await self._balance()

    async def _balance(self) -> None:
        """Balance the log servers: move at most one log to a server that stores fewer logs."""
        logs, me = self._metadata.logs.value, self._metadata.me
        if me is None or not self._logs:
            return
        unfit = {*self._full_disks(), *self._dead()}
        if (move := next_move(logs, self._metadata.nodes.value, me, unfit)) is not None:
            log, decision = move
            if log in self._logs and not self._bifrost.seal_would_hang(logs.chains[log].tail):
                await self._improve(log, decision)

    def _inputs(self) -> tuple[object, ...]:
        """The values that trigger a reconfiguration round when they change.

        The log chains are not among them, because chains change too often.
        """
        configuration = self._metadata.logs.value.configuration
        return self._metadata.nodes.revision, self._added.revision, configuration

    async def _changed(self, inputs: tuple[object, ...]) -> bool:
        """Wait until `inputs` change. Return False if the next regular round is due first."""
        try:
            async with asyncio.timeout(ROUND_S * self._rng.uniform(0.5, 1.5)):
                while self._inputs() == inputs:
                    watches = self._metadata.logs, self._metadata.nodes, self._added
                    await first_change(*revisions(*watches))
        except TimeoutError:
            return False
        return True

    async def _round(self) -> bool:
        """Reconfigure up to a third of the logs. Return True if more logs need a change."""
        taken = self._newly_taken()
        wanted = [log for log in sorted(self._logs - taken) if self._judge(log)]
        self._rng.shuffle(wanted)
        share = max(1, len(self._logs) // SHARE_OF_LOGS)
        failed = False
        for log in wanted[:share]:
            # Each change uses log servers, so the next one may choose others.
            if log in self._logs and (decision := self._judge(log)):
                failed = not await self._improve(log, decision) or failed
        return len(wanted) > share and not failed

    def _newly_taken(self) -> set[LogId]:
        """The logs whose sequencer has moved to another node since the last round.

        They are left alone until the next round: that node may be the partition's new leader, whose
        announcement is still on its way.
        """
        chains, before = self._metadata.logs.value.chains, self._tails
        tails = {log: chains[log].tail for log in self._logs if log in chains}
        self._tails = {log: tail.index for log, tail in tails.items()}
        return {
            log
            for log, tail in tails.items()
            if before.get(log, tail.index) != tail.index
            and isinstance(tail, ReplicatedSegment)
            and tail.params.sequencer != self._metadata.me
        }

    def _judge(self, log: LogId) -> ReconfigureLog | None:
        chain = self._metadata.logs.value.chain(log)
        me = self._metadata.me
        if chain is None or me is None or self._bifrost.seal_would_hang(chain.tail):
            return None
        logs, nodes = self._metadata.logs.value, self._metadata.nodes.value
        full, dead, use = self._full_disks(), self._dead(), self._bifrost.use_of_log_servers()
        decision = judge_log(log, chain, logs.configuration, nodes, me, full, dead, use)
        return decision if isinstance(decision, ReconfigureLog) else None

    async def _improve(self, log: LogId, decision: ReconfigureLog) -> bool:
        chain = self._metadata.logs.value.chain(log)
        if chain is None:
            return True
        request = SegmentRequest(decision.replication, decision.nodeset, self._metadata.me)
        event = self._event(log, chain, decision)
        try:
            await self._bifrost.reconfigure(log, chain.tail.index, request)
        except (LogUnavailable, ReconfigurationError, UnknownLog) as error:
            logger.info("log improvement postponed", log=log, reason=str(error))
            return False
        logger.info("log improved", log=log, reason=decision.reason)
        self.events.append((log, event))
        return True

    def _event(self, log: LogId, chain: Chain, decision: ReconfigureLog) -> DecisionEvent:
        """Describe the change and the state before it, for operators."""
        logs, nodes = self._metadata.logs.value, self._metadata.nodes.value
        known = ", ".join(plain_text(node) for node in decision.nodeset)
        return DecisionEvent(
            at_ms=self._bifrost.unix_ms(),
            decision=f"new segment with {decision.replication} on [{known}]",
            reason=decision.reason,
            inputs=log_inputs(chain, logs.configuration, nodes),
            alternatives=log_alternatives(decision.nodeset, nodes),
        )
