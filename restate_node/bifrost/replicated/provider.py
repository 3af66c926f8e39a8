"""Creates the replicated loglets of this node, and serves the appends that other nodes send to its
sequencers.

Each loglet gets at most one `LocalSequencer` per process, when the chain names this process as its
sequencer. A second one would assign the same offsets again. The provider forgets unused loglets.
For each log it keeps the highest segment index of its forgotten sequencers, and creates no
sequencer at or below it.
"""

from __future__ import annotations

from collections import OrderedDict
from random import Random
from typing import Final

from restate_node.bifrost.replicated.append_joiner import AppendJoiner
from restate_node.bifrost.replicated.group_store import SequencerContext
from restate_node.bifrost.replicated.local_sequencer import LocalSequencer
from restate_node.bifrost.replicated.loglet import IsAlive, ReplicatedLoglet
from restate_node.bifrost.replicated.loglet_nodes import LogletNodes
from restate_node.bifrost.replicated.record_cache import RecordCache
from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.fabric.fabric import Fabric
from restate_node.fabric.router import Reply
from restate_node.protocol.log.sequencer import SequencerOptions
from restate_node.runtime.meters import Meters
from restate_node.runtime.ports import Clock
from restate_node.types.ids import (
    LogId,
    LogletId,
    PlainNodeId,
    SegmentIndex,
    loglet_log,
    loglet_segment,
)
from restate_node.types.log.chains import ReplicatedParams, ReplicatedSegment
from restate_node.types.log.offsets import OLDEST_OFFSET, LogletOffset
from restate_node.types.log.records import RecordBatch, check
from restate_node.types.messages.fabric import Peer
from restate_node.types.messages.log import (
    Append,
    AppendReply,
    AppendStatus,
    GetSequencerState,
    SequencerState,
)

_NOWHERE = LogletOffset(0)
LOGLETS_IN_MEMORY_MAX: Final = 8192
"""Above this limit, only loglets with open sequencers stay in memory."""


class ReplicatedProvider:
    """Finds loglets by id, and owns the sequencers of this process."""

    def __init__(
        self,
        metadata: MetadataCache,
        fabric: Fabric,
        clock: Clock,
        rng: Random,
        is_alive: IsAlive,
        options: SequencerOptions,
        cache_bytes_max: int,
        meters: Meters | None = None,
    ) -> None:
        self._metadata = metadata
        self._fabric = fabric
        self._clock = clock
        self._rng = rng
        self._is_alive = is_alive
        self._options = options
        self._meters = meters or Meters()
        self._cache = RecordCache(cache_bytes_max)
        self._loglets: OrderedDict[LogletId, ReplicatedLoglet] = OrderedDict()
        self._retired: dict[LogId, SegmentIndex] = {}
        self._sequencers: dict[LogletId, LocalSequencer] = {}
        self._dead: frozenset[PlainNodeId] = frozenset()
        self._joiner = AppendJoiner()
        self.repairs_own_server = False
        """True while this node repairs its own log server, which may then receive records of tail
        repairs.
        """
        fabric.router.on(Append, self._on_append)
        fabric.router.on(GetSequencerState, self._on_get_sequencer_state)

    def loglet(self, params: ReplicatedParams) -> ReplicatedLoglet:
        """Return the loglet, with a `LocalSequencer` if this process is its sequencer.

        A segment that has moved gets a new loglet. Its sequencer keeps the former nodeset, which is
        the one that was sealed.
        """
        loglet = self._loglets.get(params.loglet_id)
        if loglet is None or (loglet.params is not params and loglet.params != params):
            nodes = LogletNodes(params, self._metadata, lambda: self.repairs_own_server)
            sequencer = self._sequencer(nodes)
            loglet = ReplicatedLoglet(
                nodes, self._fabric, self._rng, self._cache, self._is_alive, sequencer, self._meters
            )
            self._loglets[params.loglet_id] = loglet
            self._forget_oldest()
        else:
            loglet.params = params  # An equal object, which spares the next comparison.
            self._loglets.move_to_end(params.loglet_id)
        return loglet

    @property
    def committed_records(self) -> int:
        """Records committed by the sequencers of this process."""
        tails = (sequencer.known_tail.value.offset for sequencer in self._sequencers.values())
        return sum(tail - OLDEST_OFFSET for tail in tails)

    @property
    def dead(self) -> frozenset[PlainNodeId]:
        """The nodes that the failure detector considers dead."""
        return self._dead

    def suspect(self, dead: frozenset[PlainNodeId]) -> None:
        """Set the nodes that the failure detector considers dead."""
        self._dead = dead
        for sequencer in self._sequencers.values():
            sequencer.suspect(dead)

    def stop(self) -> None:
        """Seal all sequencers of this process, which answers all waiting callers."""
        for sequencer in self._sequencers.values():
            sequencer.seal()

    def _sequencer(self, nodes: LogletNodes) -> LocalSequencer | None:
        params = nodes.params
        if params.sequencer != self._metadata.me:
            # This includes earlier generations of this node, whose offsets it would assign again.
            return None
        existing = self._sequencers.get(params.loglet_id)
        if existing is not None:
            return existing
        retired = self._retired.get(loglet_log(params.loglet_id), -1)
        if loglet_segment(params.loglet_id) <= retired:
            # A second sequencer would start at offset 1, and get OK for the first one's records.
            return None
        context = SequencerContext(
            nodes, self._fabric, self._clock, self._rng, self._cache, meters=self._meters
        )
        sequencer = LocalSequencer(context, self._options)
        sequencer.suspect(self._dead)
        self._sequencers[params.loglet_id] = sequencer
        return sequencer

    def _forget_oldest(self) -> None:
        if len(self._loglets) <= LOGLETS_IN_MEMORY_MAX:
            return
        oldest = next((loglet for loglet in self._loglets if self._is_over(loglet)), None)
        if oldest is None:
            return
        del self._loglets[oldest]
        self._cache.forget(oldest)
        if self._sequencers.pop(oldest, None) is not None:
            log, segment = loglet_log(oldest), loglet_segment(oldest)
            self._retired[log] = max(segment, self._retired.get(log, segment))

    def _is_over(self, loglet: LogletId) -> bool:
        sequencer = self._sequencers.get(loglet)
        return sequencer is None or sequencer.is_sealed

    # ------------------------------------------------------------ requests from other nodes

    def _on_append(self, _: Peer, request: Append, reply: Reply) -> None:
        sequencer = self._find_sequencer(request)
        batch = RecordBatch(request.count, request.body)
        if sequencer is None:
            reply(AppendReply(AppendStatus.NOT_SEQUENCER, _NOWHERE, OLDEST_OFFSET))
        elif batch.count < 1 or not check(batch):
            reply(AppendReply(AppendStatus.MALFORMED, _NOWHERE, OLDEST_OFFSET))
        else:
            self._joiner.append(sequencer, batch, reply)

    def _on_get_sequencer_state(self, _: Peer, request: GetSequencerState, reply: Reply) -> None:
        sequencer = self._find_sequencer(request)
        if sequencer is None:
            reply(SequencerState(AppendStatus.NOT_SEQUENCER, OLDEST_OFFSET))
            return
        tail = sequencer.known_tail.value
        status = AppendStatus.SEALED if tail.is_sealed else AppendStatus.OK
        reply(SequencerState(status, tail.offset))

    def _find_sequencer(self, request: Append | GetSequencerState) -> LocalSequencer | None:
        """Find the requested sequencer. Create it if the chain names this process."""
        sequencer = self._sequencers.get(request.loglet)
        if sequencer is not None:
            return sequencer
        chain = self._metadata.logs.value.chain(request.log)
        if chain is None or not isinstance(chain.tail, ReplicatedSegment):
            return None
        params = chain.tail.params
        if params.loglet_id != request.loglet or params.sequencer != self._metadata.me:
            return None
        self.loglet(params)
        return self._sequencers.get(request.loglet)
