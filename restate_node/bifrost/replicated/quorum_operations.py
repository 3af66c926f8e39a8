"""Finding the tail of a replicated loglet, sealing it, and repairing it. Any node can do this, with
or without the loglet's sequencer.

Each procedure sends one round of questions to the nodeset, and a pure tracker evaluates the answers
(`protocol.log.tail`, `seal`, `repair`). A procedure can be interrupted, repeated, and run by
several nodes at once. If a round cannot decide, it raises an exception, and the caller retries
later.

    seal      Seal to all ─▶ f-majority sealed ─▶ find_tail
    find_tail GetLogletInfo to all ─▶ open | sealed | repair, then sealed | seal first | wait
    repair    GetDigest to all ─▶ plan ─▶ per step: GetRecords from one, Store to others

The nodes configuration determines which log servers count, and it may change meanwhile. A round and
its repair use the same configuration. If there is a newer one after the repair, the tail is
searched again.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterable, Sequence
from typing import Final, assert_never

import msgspec
import structlog

from restate_node.bifrost.loglet import LogletUnavailable
from restate_node.bifrost.replicated.loglet_nodes import LogletNodes
from restate_node.bifrost.replicated.transfer_timeouts import AdaptiveReadTimeout, transfer_s
from restate_node.fabric.fabric import Fabric, ReplyType
from restate_node.fabric.fanout import ResponseIterator, ask_each
from restate_node.protocol.log.loglet_runs import span
from restate_node.protocol.log.quorum import NodesetChecker
from restate_node.protocol.log.repair import (
    DataUnavailable,
    RepairPlan,
    RepairScope,
    RepairStep,
    TooFewTargets,
    plan_repair,
)
from restate_node.protocol.log.seal import SealDone, SealImpossible, SealQuorumTracker
from restate_node.protocol.log.tail import (
    NeedsRepair,
    NeedsSeal,
    OpenTail,
    SealedTail,
    TailDecision,
    TailPending,
    TailQuorumTracker,
    WaitForQuorum,
)
from restate_node.types.ids import PlainNodeId, loglet_text
from restate_node.types.log.offsets import OLDEST_OFFSET, LogletOffset, LogletTail, TailState
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.log import (
    Digest,
    DigestEntry,
    GetDigest,
    GetLogletInfo,
    GetRecords,
    LogletHeader,
    LogletInfo,
    Seal,
    Status,
    Store,
    StoredRun,
    TrimLoglet,
    TrimReply,
    WaitForTail,
)

logger = structlog.get_logger(__name__)

ROUND_TIMEOUT_S: Final = 1.0
ROUND_TIMEOUT_S_MAX: Final = 8.0
SEAL_ATTEMPTS_MAX: Final = 3
TAIL_ROUNDS_MAX: Final = 20
WAIT_ROUNDS_MAX: Final = 2
"""How many rounds to wait for stores in flight before sealing the loglet of a silent sequencer."""
REPAIR_READ_BYTES: Final = 1024 * 1024


class QuorumOperations:
    """The quorum procedures on one loglet."""

    def __init__(self, nodes: LogletNodes, fabric: Fabric, rng: random.Random) -> None:
        self._nodes = nodes
        self._fabric = fabric
        self._rng = rng
        self._loglet = nodes.params.loglet_id
        self._read_timeout = AdaptiveReadTimeout(ROUND_TIMEOUT_S)
        self._round_timeout_s = ROUND_TIMEOUT_S
        """The timeout of a round. It doubles after it has failed a round, so that slow log servers
        are heard."""
        self._failed_targets: set[PlainNodeId] = set()
        """Log servers that did not store a repair. A disk that hangs still answers questions."""

    async def find_tail(self, *, sequencer_is_gone: bool, follows_seal: bool = False) -> LogletTail:
        """Find the tail that a quorum of log servers confirms. Raises LogletUnavailable.

        With `follows_seal`, an open tail is returned only if no sealed log server answers.
        """
        waited = 0
        for _ in range(TAIL_ROUNDS_MAX):
            checker = self._nodes.checker
            decision = await self._tail_round(checker, follows_seal)
            match decision:
                case OpenTail(tail):
                    return LogletTail(TailState.OPEN, tail)
                case SealedTail(tail):
                    return LogletTail(TailState.SEALED, tail)
                case NeedsRepair():
                    # The last records may have too few copies, and one failure could lose them
                    # after the chain has included them.
                    await self._repair(checker, decision)
                    # Otherwise the tail may rest on a log server that has since lost its data.
                    if self._nodes.checker is checker:
                        return LogletTail(TailState.SEALED, decision.tail)
                case NeedsSeal():
                    await self.seal()
                case WaitForQuorum(tail):
                    waited += 1
                    if sequencer_is_gone or waited > WAIT_ROUNDS_MAX:
                        # Nobody may ever complete these stores. After a seal, a repair can.
                        await self.seal()
                    else:
                        await self._wait_for(tail)
                case TailPending():
                    raise LogletUnavailable(
                        f"too few log servers of loglet {self._name} answered to find its tail; "
                        "start more of them"
                    )
                case _:
                    assert_never(decision)
        raise LogletUnavailable(f"the tail of loglet {self._name} keeps changing; try again")

    async def seal(self) -> None:
        """Make an f-majority of log servers promise to accept no more records. Raises
        LogletUnavailable.
        """
        request = Seal(self._loglet, self._nodes.params.sequencer)
        reason = "no answer"
        for _ in range(SEAL_ATTEMPTS_MAX):
            tracker = SealQuorumTracker(self._nodes.checker, self._nodes.effective)
            answers: list[object] = []
            async for node, answer in self._ask_all(request, LogletHeader):
                answers.append(answer)
                if isinstance(answer, RpcFailure):
                    progress = tracker.failed(node, str(answer.code.name.lower()))
                else:
                    progress = tracker.add(node, answer)
                if isinstance(progress, SealDone):
                    return
            self._round_failed(answers)
            outcome = tracker.progress()
            reason = outcome.reason if isinstance(outcome, SealImpossible) else "no answer"
        raise LogletUnavailable(f"loglet {self._name} cannot be sealed: {reason}")

    async def trim(self, trim_point: LogletOffset, known_tail: LogletOffset) -> LogletOffset:
        """Trim on a write quorum. If the writable log servers are too few for one, trim on all of
        them. Raises LogletUnavailable.
        """
        if not self._nodes.effective:
            return trim_point  # all were disabled or removed, so no record is left to delete
        trimmed: set[PlainNodeId] = set()
        request = TrimLoglet(self._loglet, trim_point, known_tail)
        async for node, answer in self._ask_all(request, TrimReply):
            if isinstance(answer, TrimReply) and answer.trim_point >= trim_point:
                trimmed.add(node)
        checker = self._nodes.checker
        if not checker.write_quorum(trimmed) and not (trimmed and checker.exhausted_by(trimmed)):
            raise LogletUnavailable(f"too few log servers of loglet {self._name} confirmed a trim")
        return trim_point

    async def trim_point(self) -> LogletOffset:
        """The highest trim point that an f-majority knows. Raises LogletUnavailable."""
        heard: set[PlainNodeId] = set()
        highest = LogletOffset(0)
        async for node, answer in self._ask_all(GetLogletInfo(self._loglet), LogletInfo):
            if isinstance(answer, LogletInfo):
                heard.add(node)
                highest = max(highest, answer.trim_point)
            if self._nodes.checker.f_majority(heard).passed:
                # Fewer answers could all come from log servers that have missed the last trim.
                return highest
        raise LogletUnavailable(f"too few log servers of loglet {self._name} answered")

    def _ask_all(
        self, request: msgspec.Struct, reply: type[ReplyType]
    ) -> ResponseIterator[PlainNodeId, ReplyType]:
        nodes = self._nodes.effective
        return ask_each(self._fabric, nodes, request, reply, timeout_s=self._round_timeout_s)

    def _round_failed(self, answers: Iterable[object]) -> None:
        if any(isinstance(one, RpcFailure) and one.code is RpcCode.TIMEOUT for one in answers):
            self._round_timeout_s = min(2 * self._round_timeout_s, ROUND_TIMEOUT_S_MAX)

    # ------------------------------------------------------------ tail

    async def _tail_round(self, checker: NodesetChecker, follows_seal: bool) -> TailDecision:
        """Ask each log server for its tail once, and decide from the answers.

        Returns early when further answers cannot change the decision.
        """
        nodes = self._nodes
        tracker = TailQuorumTracker(
            checker, nodes.all_provisioning, nodes.under_repair, nodes.lowered
        )
        decision = tracker.decide()
        if isinstance(decision, OpenTail):
            # Only for speed: no answer can change this, and a round may wait for its timeout.
            return decision
        answers: list[object] = []
        async for node, answer in self._ask_all(GetLogletInfo(self._loglet), LogletInfo):
            answers.append(answer)
            if isinstance(answer, LogletInfo):
                decision = tracker.add(node, answer)
            # Two f-majorities need not intersect. If the log servers without the seal answer
            # first, their open tail would fail the reconfiguration of a healthy log.
            if isinstance(decision, SealedTail if follows_seal else OpenTail | SealedTail):
                return decision
        if isinstance(decision, TailPending):
            self._round_failed(answers)
        return decision

    async def _wait_for(self, tail: LogletOffset) -> None:
        """Wait until a write quorum has reached the tail, at most for one round."""
        reached: set[PlainNodeId] = set()
        async for node, answer in self._ask_all(WaitForTail(self._loglet, tail), LogletHeader):
            if isinstance(answer, LogletHeader) and _has_reached(answer, tail):
                reached.add(node)
            # Only for speed: otherwise the slowest log server or the timeout ends the wait.
            if self._nodes.checker.write_quorum(reached):
                return

    # ------------------------------------------------------------ repair

    async def _repair(self, checker: NodesetChecker, needed: NeedsRepair) -> None:
        first, tail = needed.first, needed.tail
        logger.info("loglet tail repair", loglet=self._name, first=first, tail=tail)
        digests = await self._digests(first, tail)
        order = tuple(self._nodes.reading_order(self._rng))
        # Otherwise each repair would choose the same target whose disk hangs.
        nodeset = sorted(self._nodes.params.nodeset, key=self._failed_targets.__contains__)
        writable = (*(n for n in nodeset if n in checker.writable), *self._nodes.under_repair)
        if needed.only is not None:
            writable = tuple(node for node in writable if node in needed.only)
        scope = RepairScope(checker, order, writable, needed.is_proven)
        decision = plan_repair(scope, digests, first, tail)
        match decision:
            case RepairPlan(steps):
                for step in steps:
                    await self._copy(step)
            case DataUnavailable(start, stop, unheard):
                missing = ", ".join(f"N{node}" for node in unheard) or "none"
                raise LogletUnavailable(
                    f"no reachable log server has offsets {start}..{stop} of loglet {self._name}; "
                    f"unreachable: {missing}"
                )
            case TooFewTargets(start, stop):
                raise LogletUnavailable(
                    f"offsets {start}..{stop} of loglet {self._name} cannot be replicated: "
                    "too few writable log servers"
                )
            case _:
                assert_never(decision)

    async def _digests(
        self, first: LogletOffset, tail: LogletOffset
    ) -> dict[PlainNodeId, list[DigestEntry]]:
        request = GetDigest(self._loglet, first, LogletOffset(tail - 1))
        digests: dict[PlainNodeId, list[DigestEntry]] = {}
        async for node, answer in self._ask_all(request, Digest):
            if isinstance(answer, Digest):
                digests[node] = answer.entries
        return digests

    async def _copy(self, step: RepairStep) -> None:
        position = step.first
        while position < step.tail:
            runs, position = await self._read_step(step, position)
            for run in runs:
                await asyncio.gather(*(self._store_repaired(node, run) for node in step.targets))

    async def _read_step(
        self, step: RepairStep, position: LogletOffset
    ) -> tuple[list[StoredRun], LogletOffset]:
        request = GetRecords(
            self._loglet, position, step.tail, REPAIR_READ_BYTES, beyond_global_tail=True
        )
        for source in step.sources:
            answer = await self._read_timeout.read(self._fabric, source, request)
            if answer is not None and (runs := contiguous(answer.runs, position)):
                return runs, span(runs[-1]).tail
        raise LogletUnavailable(f"offset {position} of loglet {self._name} cannot be read now")

    async def _store_repaired(self, node: PlainNodeId, run: StoredRun) -> None:
        request = Store(
            self._loglet,
            self._nodes.params.sequencer,
            OLDEST_OFFSET,  # A global tail would release records that the chain may still drop.
            run.first_offset,
            run.count,
            run.body,
            repair=True,
        )
        timeout_s = self._round_timeout_s + transfer_s(len(run.body))
        try:
            answer = await self._fabric.call(node, request, LogletHeader, timeout_s=timeout_s)
        except RpcFailure as failure:
            self._failed_targets.add(node)
            raise LogletUnavailable(f"N{node} could not be repaired: {failure}") from None
        if answer.status is not Status.OK:
            self._failed_targets.add(node)
            raise LogletUnavailable(f"N{node} rejected a repair: {answer.status.name.lower()}")

    @property
    def _name(self) -> str:
        return loglet_text(self._loglet)


def contiguous(runs: Sequence[StoredRun], first: LogletOffset) -> list[StoredRun]:
    """The runs of records from offset `first` up to the first gap. Empty if `first` is missing."""
    found: list[StoredRun] = []
    for run in runs:
        if run.first_offset != first:
            break
        first = span(run).tail
        found.append(run)
    return found


def _has_reached(header: LogletHeader, tail: LogletOffset) -> bool:
    """Whether the log server's answer shows that it has reached the tail.

    An answer alone proves nothing, because the server also answers when its wait times out.
    """
    return max(header.local_tail, header.known_global_tail) >= tail
