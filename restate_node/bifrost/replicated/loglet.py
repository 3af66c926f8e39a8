"""A replicated loglet as one node sees it: appends go to its sequencer, reads to its log servers.

    append  ─▶ LocalSequencer if this process is the sequencer, otherwise Append to its node
    read    ─▶ record cache ─▶ this node's log server ─▶ the sequencer's ─▶ any other node
    tail    ─▶ the answer of the live sequencer, otherwise what the quorums confirm

The known tail only advances, whatever its source: each source names a committed prefix. A tail
found by searching a sealed loglet is provisional until the chain records it: another search may
find a lower one, and the chain may record that. So `find_tail` returns it to its caller, but
readers do not see it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from random import Random
from typing import Final

import msgspec

from restate_node.bifrost.loglet import AppendResult, LogletUnavailable, OnAppended
from restate_node.bifrost.replicated.local_sequencer import LocalSequencer
from restate_node.bifrost.replicated.loglet_nodes import LogletNodes
from restate_node.bifrost.replicated.quorum_operations import QuorumOperations, contiguous
from restate_node.bifrost.replicated.record_cache import RecordCache
from restate_node.bifrost.replicated.transfer_timeouts import AdaptiveReadTimeout, transfer_s
from restate_node.fabric.fabric import Fabric
from restate_node.protocol.log.loglet_runs import OffsetRange, joined, part, span
from restate_node.runtime.meters import Meters
from restate_node.runtime.watch import Watch
from restate_node.types.ids import (
    GenerationalNodeId,
    PlainNodeId,
    loglet_log,
    loglet_segment,
    loglet_text,
)
from restate_node.types.log.offsets import OLDEST_OFFSET, LogletOffset, LogletTail, TailState
from restate_node.types.log.records import RecordBatch
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.log import (
    TAIL_WAIT_MAX_S,
    Append,
    AppendReply,
    AppendStatus,
    GetRecords,
    GetSequencerState,
    LogletHeader,
    Records,
    SequencerState,
    Status,
    WaitForTail,
)
from restate_node.types.monitoring import metrics

APPEND_TIMEOUT_S: Final = 10.0
SEQUENCER_TIMEOUT_S: Final = 0.5
READ_TIMEOUT_S: Final = 2.0
TAIL_POLL_S: Final = 1.0
IDLE_POLL_S: Final = TAIL_WAIT_MAX_S + TAIL_POLL_S
"""The timeout of a poll for the tail, long enough for the log server to end the wait. That server
ends many waits at once, so an idle node wakes once for them all."""
OWN_POLL_SHARE: Final = 0.75
MERGED_RUN_BYTES_MAX: Final = 64 * 1024
"""A read joins small runs up to this size, because consumers have a fixed cost for each run."""

IsAlive = Callable[[GenerationalNodeId], bool]
"""Whether the failure detector considers this generation of a node alive."""


class ReplicatedLoglet:
    """Implements `bifrost.loglet.Loglet`.

    Invariants: all records before `known_tail` are committed. Its offset never decreases, and a
    sealed tail never becomes open again. Once `_sealed_tail` is set, it never changes.
    """

    def __init__(
        self,
        nodes: LogletNodes,
        fabric: Fabric,
        rng: Random,
        cache: RecordCache,
        is_alive: IsAlive,
        sequencer: LocalSequencer | None,
        meters: Meters | None = None,
    ) -> None:
        self._nodes = nodes
        self._fabric = fabric
        self._rng = rng
        self._cache = cache
        self._is_alive = is_alive
        self._sequencer = sequencer
        """The loglet's sequencer if it runs in this process, otherwise None."""
        self._counts = (meters or Meters()).counts
        self._quorum = QuorumOperations(nodes, fabric, rng)
        self._remote_tail = Watch(LogletTail(TailState.OPEN, OLDEST_OFFSET))
        """The highest committed tail that replies and searches have reported. It is sealed once a
        search has found the seal, but its offset may then be below the end of the loglet."""
        self._sealed_tail: LogletTail | None = None
        """The end of the loglet according to the first search that found it sealed. Later calls of
        `find_tail` return it without a search."""
        self._prefer_own = True
        """Whether the next poll favours the first log server of the reading order, which is the
        local one if there is one. False after a poll that was not delivered, or that the log server
        ended without the awaited tail, because of a seal or of too many readers."""
        self._confirmed_tail: LogletOffset | None = None
        """The tail, if the sequencer had nothing new when a poll last asked it. While the tail
        stays there, the loglet counts as idle, and polls have the timeout `IDLE_POLL_S`."""
        self._read_timeout = AdaptiveReadTimeout(READ_TIMEOUT_S)
        """The timeout of the next read from a log server. Timeouts raise it up to a limit, and an
        answer resets it."""
        self.params = nodes.params
        """The loglet's parameters. The provider may replace them, but only with an equal object."""
        self.id = nodes.params.loglet_id
        assert sequencer is None or sequencer.params.loglet_id == self.id, "a foreign sequencer"
        self.keeps_order = self.tells_tail = sequencer is not None
        self.known_tail = self._remote_tail if sequencer is None else sequencer.known_tail
        """The tail up to which readers may read."""

    # ------------------------------------------------------------ append

    def append(self, batch: RecordBatch, on_appended: OnAppended) -> bool:
        if self._sequencer is not None:
            is_taken = self._sequencer.append(batch, on_appended)
            self._counts[metrics.RECORDS_ENQUEUED] += batch.count if is_taken else 0
            return is_taken
        self._counts[metrics.RECORDS_ENQUEUED] += batch.count
        loglet = self.id
        log, segment = loglet_log(loglet), loglet_segment(loglet)
        request = Append(log, segment, loglet, batch.count, batch.body)
        self._fabric.submit(
            self._nodes.params.sequencer,
            request,
            lambda reply: self._appended(reply, on_appended),
            timeout_s=APPEND_TIMEOUT_S + 2 * transfer_s(len(batch.body)),
        )
        return True

    def _appended(self, reply: msgspec.Struct | RpcFailure, on_appended: OnAppended) -> None:
        match reply:
            case AppendReply(status=AppendStatus.OK):
                self._advance_tail(reply.known_global_tail)
                on_appended(AppendResult(AppendStatus.OK, reply.first_offset))
            case AppendReply():
                on_appended(AppendResult(reply.status, maybe_written=True))
            case RpcFailure():
                overloaded = reply.code in (RpcCode.OVERLOADED, RpcCode.NOT_READY)
                status = AppendStatus.OVERLOADED if overloaded else AppendStatus.NOT_SEQUENCER
                on_appended(AppendResult(status, maybe_written=reply.maybe_executed))
            case _:
                on_appended(AppendResult(AppendStatus.MALFORMED, maybe_written=True))

    # ------------------------------------------------------------ tail

    async def find_tail(self) -> LogletTail:
        if self._sealed_tail is not None:
            # Another search could hear other log servers, and find another end.
            return self._sealed_tail
        if self._sequencer is not None and not self._sequencer.is_sealed:
            return self._sequencer.known_tail.value
        tail = None if self._sequencer is not None else await self._ask_sequencer()
        if tail is None:
            alive = self._sequencer is None and self._is_alive(self._nodes.params.sequencer)
            tail = await self._quorum.find_tail(sequencer_is_gone=not alive)
        self._record_search(tail)
        return tail

    async def seal(self) -> LogletTail:
        if self._sequencer is not None:
            # Otherwise it would keep its callers waiting, and report the tail as open.
            self._sequencer.seal()
        await self._quorum.seal()
        tail = await self._quorum.find_tail(sequencer_is_gone=True, follows_seal=True)
        if not tail.is_sealed:
            # Only log servers without the seal have answered. Callers would record their open tail
            # as the end of the loglet.
            raise LogletUnavailable(f"loglet {loglet_text(self.id)} is not sealed yet")
        self._record_search(tail)
        return tail

    async def wait_for_tail(self, offset: LogletOffset) -> None:
        """Wait for the tail to reach `offset`, with at most one poll of a log server.

        It may return early. The caller then checks the tail and calls again.
        """
        if self._sequencer is not None:
            await self._sequencer.known_tail.until(lambda t: t.offset >= offset or t.is_sealed)
            return
        # A poll could wait at a log server that knows less than this node.
        if self._remote_tail.value.offset >= offset or self._remote_tail.value.is_sealed:
            return
        node = self._poll_target()
        self._prefer_own = True
        request, loop = WaitForTail(self.id, offset, committed=True), asyncio.get_running_loop()
        is_idle = self._confirmed_tail == self._remote_tail.value.offset
        timeout_s = (IDLE_POLL_S if is_idle else TAIL_POLL_S) + self._rng.random()
        began_s = loop.time()
        try:
            header = await self._fabric.call(node, request, LogletHeader, timeout_s=timeout_s)
        except RpcFailure as failure:
            if not failure.maybe_executed:
                # This can fail at once. Without an error, the reader would poll in a busy loop.
                self._prefer_own = False
                raise LogletUnavailable(f"N{node}: {failure}") from None
            await self._poll_sequencer()
            return
        self._advance_tail(header.known_global_tail)
        # Only for speed: this saves the question to the sequencer.
        if header.known_global_tail >= offset:
            return
        if not header.sealed and loop.time() - began_s > TAIL_POLL_S:  # the wait has expired
            await self._poll_sequencer()
            return
        self._prefer_own = False
        await self._poll_sequencer()
        if self._remote_tail.value.offset < offset:
            # The log server answers at once, so the reader must pause before its next poll.
            cause = (
                "is sealed, and has no next segment yet"
                if header.sealed
                else "has too many readers"
            )
            raise LogletUnavailable(f"loglet {loglet_text(self.id)} on N{node} {cause}")

    async def _ask_sequencer(self) -> LogletTail | None:
        """The tail from the live sequencer. None if it is dead or does not answer."""
        sequencer = self._nodes.params.sequencer
        # Only for speed: a call to a dead sequencer would wait for its timeout.
        if not self._is_alive(sequencer):
            return None
        request = GetSequencerState(loglet_log(self.id), loglet_segment(self.id), self.id)
        try:
            state = await self._fabric.call(
                sequencer, request, SequencerState, timeout_s=SEQUENCER_TIMEOUT_S
            )
        except RpcFailure:
            return None
        if state.status is not AppendStatus.OK:
            return None
        return LogletTail(TailState.OPEN, state.known_global_tail)

    def _poll_target(self) -> PlainNodeId:
        """Choose the log server to poll for the tail: usually the local one, else a random one.

        The local log server alone is not enough. It may be disconnected and hear of no new tail, or
        it may be the only server on which the loglet is sealed.
        """
        order = self._nodes.reading_order(self._rng)
        if not order:
            raise LogletUnavailable(f"loglet {loglet_text(self.id)} has no readable log server")
        own = self._prefer_own and self._rng.random() < OWN_POLL_SHARE
        return order[0] if own else self._rng.choice(order)

    async def _poll_sequencer(self) -> None:
        """Ask the sequencer for the tail, because the log servers have nothing new.

        The sequencer's last tail update may have been lost, and an idle sequencer does not repeat
        it.
        """
        tail = await self._ask_sequencer()
        has_no_news = tail is not None and tail.offset == self._remote_tail.value.offset
        self._confirmed_tail = self._remote_tail.value.offset if has_no_news else None
        if tail is not None:
            self._advance_tail(tail.offset)

    def _record_search(self, tail: LogletTail) -> None:
        """Record the result of a search for the tail.

        The first sealed tail is kept, so that this node always reports the same end of the loglet.
        """
        if tail.is_sealed:
            self._sealed_tail = self._sealed_tail or tail
            # Readers get only the seal. The chain may still record a lower end than this tail.
            known = self._remote_tail.value.offset
            self._remote_tail.set(LogletTail(TailState.SEALED, known))
        else:
            self._advance_tail(tail.offset)

    def _advance_tail(self, committed: LogletOffset) -> None:
        known = self._remote_tail.value
        if committed > known.offset:
            self._remote_tail.set(LogletTail(known.state, committed))

    # ------------------------------------------------------------ read, trim

    async def read(
        self, from_offset: LogletOffset, to_offset: LogletOffset, bytes_max: int
    ) -> Records:
        window = OffsetRange(from_offset, to_offset)
        cached = self._cache.read(self.id, from_offset, to_offset, bytes_max)
        # Only for speed: the log servers have all committed records, too.
        if cached:
            runs = joined([part(run, window) for run in cached], MERGED_RUN_BYTES_MAX)
            last = runs[-1]
            tail = LogletOffset(last.first_offset + last.count)
            header = LogletHeader(Status.OK, tail, self.known_tail.value.offset, False)
            self._counts[metrics.RECORDS_READ] += tail - from_offset
            self._counts[metrics.RECORDS_READ_FROM_CACHE] += tail - from_offset
            return Records(header, LogletOffset(0), tail, runs)
        return await self._read_remote(window, bytes_max)

    def read_newest(self, offset: LogletOffset) -> RecordBatch | None:
        run = self._cache.read_newest(self.id, offset, self.known_tail.value.offset)
        if run is None:
            return None
        self._counts[metrics.RECORDS_READ] += run.count
        self._counts[metrics.RECORDS_READ_FROM_CACHE] += run.count
        return RecordBatch(run.count, run.body)

    async def _read_remote(self, window: OffsetRange, bytes_max: int) -> Records:
        request = GetRecords(self.id, window.first, window.tail, bytes_max, beyond_global_tail=True)
        for node in self._nodes.reading_order(self._rng):
            answer = await self._read_timeout.read(self._fabric, node, request)
            if answer is None:
                continue
            if answer.trim_point >= window.first:
                # All log servers may have deleted these records, so a retry could fail forever.
                return answer
            # A log server may lack some groups. Runs behind a gap would skip records.
            runs = joined(contiguous(answer.runs, window.first), MERGED_RUN_BYTES_MAX)
            if runs:
                self._counts[metrics.RECORDS_READ] += span(runs[-1]).tail - window.first
                return Records(answer.header, answer.trim_point, span(runs[-1]).tail, runs)
        await asyncio.sleep(0)  # all failed at once: let other tasks run before the caller retries
        raise LogletUnavailable(
            f"no reachable log server has offset {window.first} of loglet {loglet_text(self.id)}"
        )

    async def trim(self, trim_point: LogletOffset) -> LogletOffset:
        return await self._quorum.trim(trim_point, self.known_tail.value.offset)

    async def trim_point(self) -> LogletOffset:
        return await self._quorum.trim_point()
