"""The operations on a log, which is a chain of loglets.

    append, read   Appender and LogReader, across all segments
    find_tail      ask the last loglet where the log ends
    reconfigure    seal the open segment, find its tail, and begin the next segment there. No
                   acknowledged record is lost: a sealed tail lies above all of them
    seal           the same without a next segment: a marker ends the chain until the next append
    trim           delete a prefix

Any node may do any of these at any time. The compare-and-swap of the chains in the metadata store
decides which node was first; the other nodes use its result.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Collection, Generator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from random import Random
from typing import Final, assert_never
from weakref import WeakSet

import msgspec
import structlog

from restate_node.bifrost.append_coalescer import AppendCoalescer
from restate_node.bifrost.appender import Appender, OpenSegment
from restate_node.bifrost.chain_writer import ChainWriter
from restate_node.bifrost.errors import LogUnavailable, ReconfigurationError, UnknownLog
from restate_node.bifrost.loglet import Loglet, LogletUnavailable
from restate_node.bifrost.memory_loglet import MemoryLoglet
from restate_node.bifrost.reader import LogReader
from restate_node.bifrost.replicated.provider import ReplicatedProvider
from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.protocol.log.chain import (
    AddLog,
    BaseMismatch,
    ChainEdited,
    ChainUnchanged,
    ExtendLog,
    LogMissing,
    MemoryParams,
    PermanentlySealed,
    SealLog,
    SegmentMismatch,
    SegmentParams,
    TrimLog,
    next_index,
)
from restate_node.protocol.log.nodesets import Nodeset, PlacementFailure, Use, select_nodeset
from restate_node.protocol.log.placement import missed_for_seal
from restate_node.runtime.ports import Clock
from restate_node.types.backoff import Backoff
from restate_node.types.ids import (
    GenerationalNodeId,
    LogId,
    LogletId,
    PlainNodeId,
    SegmentIndex,
    loglet_id,
)
from restate_node.types.log.chains import (
    CLOSED_FOR_READERS,
    Chain,
    InMemorySegment,
    Logs,
    ProviderKind,
    ReplicatedParams,
    ReplicatedSegment,
    SealMarker,
    Segment,
)
from restate_node.types.log.offsets import LogTail, Lsn, TailState, to_lsn, to_offset
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.texts.timestamps import hlc

logger = structlog.get_logger(__name__)

RECONFIGURE_ATTEMPTS_MAX: Final = 8
FORCED_SEAL_WAIT_S: Final = 3.0
"""How long a forced seal waits for log servers, which may be lost permanently."""


class FindTailResult(msgspec.Struct, frozen=True):
    """Where a log ends, and in which segment."""

    segment: SegmentIndex
    tail: LogTail


class SegmentRequest(msgspec.Struct, frozen=True):
    """What an operator wants for the next segment. Omitted properties are chosen automatically."""

    replication: ReplicationProperty | None = None
    nodeset: tuple[PlainNodeId, ...] = ()
    sequencer: GenerationalNodeId | None = None


ANY_SEGMENT: Final = SegmentRequest()


class ReconfigurationResult(msgspec.Struct, frozen=True):
    """Result of a reconfiguration: the sealed segment, its tail, and the next segment."""

    sealed: Segment
    tail: Lsn
    opened: Segment


class Bifrost:
    """Access to all logs from this node."""

    def __init__(
        self,
        metadata: MetadataCache,
        chain_writer: ChainWriter,
        provider: ReplicatedProvider,
        clock: Clock,
        rng: Random,
        append_backoff: Backoff,
        full_disks: Callable[[], Collection[PlainNodeId]] = tuple,
        hung_disks: Callable[[], Collection[PlainNodeId]] = tuple,
    ) -> None:
        """`full_disks` returns the nodes that new segments avoid if possible.

        `hung_disks` returns the nodes that cannot store a seal now.
        """
        self._metadata = metadata
        self._chain_writer = chain_writer
        self._provider = provider
        self._clock = clock
        self._rng = rng
        self._append_backoff = append_backoff
        self._full_disks = full_disks
        self._nodesets: dict[LogId, tuple[PlainNodeId, ...]] = {}
        self._use = Counter[PlainNodeId]()
        self._hung_disks = hung_disks
        self._memory: dict[int, MemoryLoglet] = {}
        self._coalescer = AppendCoalescer()
        self._readers: WeakSet[LogReader] = WeakSet()

    # ------------------------------------------------------------ use

    def appender(self, log: LogId) -> Appender:
        """Create an appender. Its owner runs `Appender.run` as a task."""
        reopen = partial(self.open_segment, log)
        return Appender(log, reopen, self._rng, self._append_backoff, self._coalescer)

    def reader(self, log: LogId, from_lsn: Lsn) -> LogReader:
        """Create a reader. If the log does not exist yet, the reader waits for it."""
        reader = LogReader(
            log, from_lsn, self._metadata, self.loglet_of, self._close_for_reader, self._rng
        )
        self._readers.add(reader)
        return reader

    def readers(self) -> list[LogReader]:
        """The readers in use, ordered by log and position."""
        reading = [reader for reader in self._readers if not reader.is_abandoned]
        return sorted(reading, key=lambda reader: (reader.log, reader.position))

    async def find_tail(self, log: LogId) -> FindTailResult:
        """Find where the log ends. The tail lies above every record acknowledged before this call,
        except when another node has replaced this node's sequencer and this node does not know it
        yet. Raises UnknownLog, LogUnavailable.
        """
        for _ in range(RECONFIGURE_ATTEMPTS_MAX):
            segment = self._chain(log).tail
            if isinstance(segment, SealMarker):
                return FindTailResult(segment.index, LogTail(TailState.SEALED, segment.base_lsn))
            tail = await self.loglet_of(segment).find_tail()
            if tail.is_sealed:  # the chain may already have a next segment
                await self._chain_writer.refresh()
            # The tail of a former segment would lie below the records of the next one.
            if self._chain(log).tail == segment:
                lsn = to_lsn(segment.base_lsn, tail.offset)
                return FindTailResult(segment.index, LogTail(tail.state, lsn))
        raise LogUnavailable(f"the chain of log {log} keeps changing; try again")

    async def find_tail_above(self, log: LogId, seen: Lsn) -> FindTailResult:
        """`find_tail` for a caller that has seen the record `seen`, maybe through another node.

        A tail that lacks the record may be that of a segment which has ended meanwhile. So it is
        returned only if the metadata store knows of no further segment, or does not answer.
        """
        found = await self.find_tail(log)
        if found.tail.lsn > seen:
            return found
        segment = self._chain(log).tail
        with suppress(LogUnavailable):
            await self._chain_writer.refresh()
        return found if self._chain(log).tail == segment else await self.find_tail(log)

    async def trim(self, log: LogId, trim_point: Lsn) -> Lsn:
        """Delete records up to and including `trim_point`, but not beyond the tail. Returns the LSN
        up to which records were trimmed.

        Raises UnknownLog, LogUnavailable.
        """
        chain = self._chain(log)
        tail = (await self.find_tail(log)).tail.lsn
        # Log servers reject a trim point beyond the tail, because it would cover later records.
        point = min(trim_point, Lsn(tail - 1))
        for segment in chain.segments:
            await self._trim_segment(log, chain, segment, point)
        await self._chain_writer.edit(TrimLog(log, point))
        return point

    async def drop_trimmed(self, log: LogId, trim_point: Lsn) -> None:
        """Drop the segments up to `trim_point` from the chain. Raises LogUnavailable.

        This completes a trim that a log server has already applied.
        """
        await self._chain_writer.edit(TrimLog(log, trim_point))

    async def trim_point(self, log: LogId) -> Lsn:
        """The highest trimmed LSN, 0 if nothing was trimmed. Raises UnknownLog, LogUnavailable."""
        chain = self._chain(log)
        point = Lsn(chain.head.base_lsn - 1)
        for segment in chain.segments:
            if isinstance(segment, SealMarker):
                break
            offset = await self.loglet_of(segment).trim_point()
            if offset == 0:
                break
            point = to_lsn(segment.base_lsn, offset)
        return point

    @contextmanager
    def repairing_own_server(self) -> Generator[None]:
        """Within this context, tail repairs may also store records on this node's own log server,
        which is itself under repair.
        """
        self._provider.repairs_own_server = True
        try:
            yield
        finally:
            self._provider.repairs_own_server = False

    async def chains(self) -> Logs:
        """Read all chains from the metadata store. Raises LogUnavailable."""
        await self._chain_writer.refresh()
        return self._metadata.logs.value

    # ------------------------------------------------------------ segments

    async def ensure_log(self, log: LogId) -> None:
        """Create the log unless it exists. Raises LogUnavailable."""
        if self._metadata.logs.value.chain(log) is None:
            params = self._params(log, None, ANY_SEGMENT)
            await self._chain_writer.edit(AddLog(log, params, hlc(self.unix_ms())))

    async def open_segment(self, log: LogId, failed: SegmentIndex | None) -> OpenSegment:
        """Return the open segment. If the chain ends with a marker or with the failed segment, open
        a new one.

        A new writer (`failed` is None) also moves the sequencer to its own node, if that is
        possible now: its appends then need no network hop, and it does not wait for a dead
        sequencer. A writer uses later segments as they are. Otherwise two writers could take the
        log from each other again and again. Raises LogUnavailable.
        """
        await self.ensure_log(log)
        tail = self._chain(log).tail
        if isinstance(tail, SealMarker) or tail.index == failed:
            tail = (await self.reconfigure(log, tail.index, ANY_SEGMENT)).opened
        elif (
            failed is None and self._is_sequenced_elsewhere(tail) and not self.seal_would_hang(tail)
        ):
            tail = await self._take_over(log, tail)
        if isinstance(tail, SealMarker):
            raise LogUnavailable(f"log {log} is sealed")
        return OpenSegment(tail.index, tail.base_lsn, self.loglet_of(tail))

    def use_of_log_servers(self) -> Use:
        """The number of logs on each log server.

        Each log counts with the last nodeset that this node chose for it, even if that nodeset is
        not stored yet.
        """
        return self._use

    def seal_would_hang(self, segment: Segment) -> bool:
        """Whether sealing the segment would have to wait for a disk that hangs.

        If so, the caller should not seal: the segment may still take appends, and an unfinished
        seal would stop them.
        """
        if not isinstance(segment, ReplicatedSegment) or not (hung := self._hung_disks()):
            return False
        return bool(missed_for_seal(segment.params, self._metadata.nodes.value, hung))

    async def reconfigure(
        self, log: LogId, expected: SegmentIndex, request: SegmentRequest
    ) -> ReconfigurationResult:
        """Seal the tail segment `expected` and open the next one. If another node has already
        extended the chain, return its segment.

        Raises UnknownLog, LogUnavailable, ReconfigurationError.
        """
        for _ in range(RECONFIGURE_ATTEMPTS_MAX):
            chain = self._chain(log)
            former = chain.tail
            if former.index != expected:
                # Sealing the winner's segment, too, would let two writers interrupt each other.
                return ReconfigurationResult(former, former.base_lsn, former)
            # Before the seal: if no nodeset exists, the log must not be left sealed.
            params = self._params(log, chain, request)
            base = await self._sealed_tail(former)
            edit = ExtendLog(log, expected, base, params, hlc(self.unix_ms()))
            outcome = await self._chain_writer.edit(edit)
            match outcome:
                case ChainEdited(extended) | ChainUnchanged(extended):
                    logger.info("log reconfigured", log=log, base_lsn=base)
                    return ReconfigurationResult(former, base, extended.tail)
                case SegmentMismatch(tail):
                    return ReconfigurationResult(former, tail.base_lsn, tail)
                case PermanentlySealed():
                    raise ReconfigurationError(f"log {log} is sealed permanently")
                case LogMissing():
                    raise UnknownLog(f"unknown log '{log}'")
                case BaseMismatch():
                    # Only a precaution: the chain writer has cached the chains that rejected it.
                    await self._chain_writer.refresh()
                case _:
                    assert_never(outcome)
        raise LogUnavailable(f"the chain of log {log} keeps changing; try again")

    async def seal(
        self, log: LogId, expected: SegmentIndex | None, context: Mapping[str, str]
    ) -> Lsn:
        """End the log with a marker, and return its final LSN. Raises UnknownLog, LogUnavailable,
        ReconfigurationError.
        """
        tail = self._last_segment(log, expected)
        return await self._add_marker(log, tail.index, await self._sealed_tail(tail), context)

    async def force_seal(
        self,
        log: LogId,
        tail: Lsn,
        context: Mapping[str, str],
        expected: SegmentIndex | None = None,
    ) -> Lsn:
        """End the log at an LSN that no quorum has confirmed. All records at and above it are lost.

        If the log servers still answer, they seal the loglet, so that its writers notice the end.
        With `expected`, it seals no other segment, and is safe to repeat. Raises UnknownLog,
        ReconfigurationError, LogUnavailable.
        """
        if expected is not None:
            # With a stale chain, a repetition would not see that the seal has succeeded.
            await self._chain_writer.refresh()
            if self._chain(log).has_ended_at(expected, tail):
                return tail
        segment = self._last_segment(log, expected)
        if isinstance(segment, SealMarker):
            raise ReconfigurationError(f"log {log} is already sealed at LSN {segment.base_lsn}")
        if tail < segment.base_lsn:
            raise ReconfigurationError(
                f"log {log} cannot end at LSN {tail}: its last segment begins at {segment.base_lsn}"
            )
        try:
            async with asyncio.timeout(FORCED_SEAL_WAIT_S):
                await self.loglet_of(segment).seal()
        except (LogletUnavailable, TimeoutError) as error:
            logger.warning("forced seal without log servers", log=log, reason=str(error))
        if (end := await self._add_marker(log, segment.index, tail, context)) != tail:
            # Another marker came first. The caller would be wrong about which records remain.
            raise ReconfigurationError(f"log {log} is already sealed at LSN {end}")
        return tail

    def loglet_of(self, segment: ReplicatedSegment | InMemorySegment) -> Loglet:
        """The loglet that stores a segment."""
        if isinstance(segment, ReplicatedSegment):
            return self._provider.loglet(segment.params)
        loglet = self._memory.get(segment.loglet_id)
        if loglet is None:
            loglet = self._memory[segment.loglet_id] = MemoryLoglet(LogletId(segment.loglet_id))
        return loglet

    def unix_ms(self) -> int:
        """Wall clock time of this node."""
        return self._clock.unix_ms()

    # ------------------------------------------------------------ inside

    def _last_segment(self, log: LogId, expected: SegmentIndex | None) -> Segment:
        tail = self._chain(log).tail
        if expected is not None and tail.index != expected:
            raise ReconfigurationError(
                f"segment {expected} is not the last segment of log {log}: that is {tail.index}"
            )
        return tail

    def _is_sequenced_elsewhere(self, tail: Segment) -> bool:
        return isinstance(tail, ReplicatedSegment) and tail.params.sequencer != self._metadata.me

    async def _take_over(self, log: LogId, tail: Segment) -> Segment:
        """Open a new segment with this node as sequencer. On failure, return the current one."""
        try:
            return (await self.reconfigure(log, tail.index, ANY_SEGMENT)).opened
        except (LogUnavailable, ReconfigurationError) as error:
            logger.info("sequencer takeover failed", log=log, reason=str(error))
            return tail

    async def _add_marker(
        self, log: LogId, segment: SegmentIndex, tail: Lsn, context: Mapping[str, str]
    ) -> Lsn:
        marker = SealLog(log, segment, tail, self._clock.unix_ms(), context)
        outcome = await self._chain_writer.edit(marker)
        if isinstance(outcome, ChainEdited | ChainUnchanged):
            return outcome.chain.tail.base_lsn  # Another marker may have come first.
        raise LogUnavailable(f"the chain of log {log} changed meanwhile; try again")

    async def _close_for_reader(self, log: LogId, segment: SegmentIndex) -> None:
        """Seal the log, so that its readers can continue. Raises LogletUnavailable."""
        try:
            base = await self.seal(log, segment, CLOSED_FOR_READERS)
        except ReconfigurationError:
            return  # another node has already extended the log
        except (UnknownLog, LogUnavailable) as error:
            raise LogletUnavailable(str(error)) from None
        logger.info("log closed by a reader", log=log, base_lsn=base)

    def _chain(self, log: LogId) -> Chain:
        chain = self._metadata.logs.value.chain(log)
        if chain is None:
            raise UnknownLog(f"unknown log '{log}'")
        return chain

    async def _sealed_tail(self, segment: Segment) -> Lsn:
        """Seal the segment's loglet and return where the log ends. Raises LogUnavailable."""
        if isinstance(segment, SealMarker):
            return segment.base_lsn
        tail = await self.loglet_of(segment).seal()
        return to_lsn(segment.base_lsn, tail.offset)

    def _params(self, log: LogId, chain: Chain | None, request: SegmentRequest) -> SegmentParams:
        """Parameters of the next segment. The request comes first, then the cluster's
        configuration, then the former segment.

        Raises ReconfigurationError if the request cannot be met, otherwise LogUnavailable.
        """
        configuration = self._metadata.logs.value.configuration
        loglet = loglet_id(log, next_index(chain))
        if configuration.kind is not ProviderKind.REPLICATED:
            return MemoryParams(loglet, configuration.kind)
        me = self._metadata.me
        if me is None:
            raise LogUnavailable("this node has not joined the cluster yet")
        replication = request.replication or configuration.replication
        choice = select_nodeset(
            log,
            replication,
            self._metadata.nodes.value,
            size_target=configuration.target_nodeset_size,
            previous=_former_nodeset(chain),
            own=me.id,
            full=self._full_disks(),
            dead=self._provider.dead,
            use=self.use_of_log_servers(),
        )
        if request.nodeset:
            choice = Nodeset(self._requested_nodeset(request, replication))
        if isinstance(choice, PlacementFailure):
            if request.replication is not None:
                raise ReconfigurationError(choice.reason)
            raise LogUnavailable(choice.reason)
        self._use.subtract(self._nodesets.get(log, ()))
        self._use.update(choice.nodes)
        self._nodesets[log] = choice.nodes
        return ReplicatedParams(loglet, request.sequencer or me, replication, choice.nodes)

    def _requested_nodeset(
        self, request: SegmentRequest, replication: ReplicationProperty
    ) -> tuple[PlainNodeId, ...]:
        """The requested nodeset. Raises ReconfigurationError if it cannot hold the log."""
        nodes = self._metadata.nodes.value
        excluded = [node.id for node in nodes.log_servers() if node.id not in request.nodeset]
        choice = select_nodeset(
            LogId(0), replication, nodes, size_target=len(request.nodeset), excluded=excluded
        )
        if isinstance(choice, PlacementFailure):
            raise ReconfigurationError(choice.reason)
        return choice.nodes

    async def _trim_segment(self, log: LogId, chain: Chain, segment: Segment, point: Lsn) -> None:
        """Trim one segment up to `point`.

        If the whole segment is to be trimmed but no write quorum answers, drop the segment from the
        chain instead. Otherwise a dead node would block the trimming of all later segments. The log
        servers delete the records when they see the new chain.
        """
        if isinstance(segment, SealMarker) or segment.base_lsn > point:
            return
        end = chain.end_of(segment)
        last = point if end is None else min(point, Lsn(end - 1))
        try:
            await self.loglet_of(segment).trim(to_offset(segment.base_lsn, last))
        except LogletUnavailable:
            if end != last + 1 or segment == chain.replicated[-1]:
                raise
            # At once: if a later segment fails, `trim` does not reach its edit of the chain.
            await self.drop_trimmed(log, last)


def _former_nodeset(chain: Chain | None) -> tuple[PlainNodeId, ...]:
    replicated = chain.replicated if chain is not None else ()
    return replicated[-1].params.nodeset if replicated else ()
