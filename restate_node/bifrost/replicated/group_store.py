"""Sends one store group to the log servers. `protocol.log.append_wave` decides.

A *wave* is one attempt to store the group on a write quorum. `AppendWave` says where to send the
group, when to pause and when to give up. A wave needs no timer, because the fabric ends every store
by its deadline. If the loglet is sealed meanwhile, the group just stops: the seal has already
answered its callers.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Final, TypeAlias, assert_never

import msgspec
import structlog

from restate_node.bifrost.loglet import OnAppended
from restate_node.bifrost.replicated.loglet_nodes import LogletNodes
from restate_node.bifrost.replicated.record_cache import RecordCache
from restate_node.bifrost.replicated.transfer_timeouts import transfer_s
from restate_node.fabric.fabric import Fabric
from restate_node.protocol.log.append_wave import (
    AppendWave,
    Committed,
    Graylist,
    NextWaveAfter,
    NodesetFailed,
    SealedByMajority,
    SendStore,
    WaveEffect,
)
from restate_node.protocol.log.sequencer import StoreGroup
from restate_node.runtime.meters import Meters
from restate_node.runtime.ports import Clock
from restate_node.runtime.watch import Watch
from restate_node.types.backoff import jittered
from restate_node.types.ids import PlainNodeId, loglet_text
from restate_node.types.log.offsets import OLDEST_OFFSET, LogletTail, TailState
from restate_node.types.messages.fabric import RpcFailure
from restate_node.types.messages.log import AppendStatus, LogletHeader, Store
from restate_node.types.monitoring import metrics

logger = structlog.get_logger(__name__)

STORE_TIMEOUT_S: Final = 2.0
BACK_OFF_MS: Final = 50
GRAYLIST_PENALTY_MS: Final = 1000

Group: TypeAlias = StoreGroup[OnAppended]
OnEnded: TypeAlias = Callable[[Group, AppendStatus], None]
"""Called with OK when the group is committed. After SEALED and RECONFIGURE the loglet accepts no
more records.
"""


def _open_tail() -> Watch[LogletTail]:
    return Watch(LogletTail(TailState.OPEN, OLDEST_OFFSET))


@dataclass(slots=True)
class SequencerContext:
    """The dependencies and state that a sequencer shares with each of its `GroupStore` objects."""

    nodes: LogletNodes
    fabric: Fabric
    clock: Clock
    rng: random.Random
    cache: RecordCache
    loop: asyncio.AbstractEventLoop = field(default_factory=asyncio.get_running_loop)
    graylist: Graylist = field(default_factory=lambda: Graylist(GRAYLIST_PENALTY_MS))
    known_tail: Watch[LogletTail] = field(default_factory=_open_tail)
    meters: Meters = field(default_factory=Meters)


class GroupStore:
    """Writes one group of batches to the log servers, as its `AppendWave` decides."""

    __slots__ = ("_began_s", "_context", "_group", "_on_ended", "_store", "_wave")

    def __init__(
        self, context: SequencerContext, group: Group, store: Store, on_ended: OnEnded
    ) -> None:
        """Prepare to store the group.

        `on_ended` is called once. It is never called if the loglet is first sealed for another
        reason.
        """
        self._context = context
        self._group = group
        self._on_ended = on_ended
        self._began_s = context.clock.monotonic()
        self._wave = AppendWave(context.nodes.checker, context.rng, context.graylist, BACK_OFF_MS)
        self._store = store

    def start(self) -> None:
        """Send the first wave."""
        self._run(self._wave.next_wave(int(self._began_s * 1000)), self._began_s)

    def _next_wave(self) -> None:
        tail, now_s = self._context.known_tail.value, self._context.clock.monotonic()
        # The seal has answered the callers. A further wave could only add duplicates.
        if tail.is_sealed:
            return
        # With the old global tail, a log server that missed earlier groups would refuse forever.
        self._store = msgspec.structs.replace(self._store, known_global_tail=tail.offset)
        # Otherwise the waves could wait forever for a log server that was removed meanwhile.
        self._wave.judge_by(self._context.nodes.checker)
        self._run(self._wave.next_wave(int(now_s * 1000)), now_s)

    def _run(self, effects: list[WaveEffect], now_s: float) -> None:
        context, store = self._context, self._store
        for effect in effects:
            # Each group has these two effects, and a class pattern is much slower.
            if isinstance(effect, SendStore):
                replied = partial(self._replied, effect.node, now_s)
                timeout_s = STORE_TIMEOUT_S + transfer_s(len(store.body))
                context.fabric.submit(effect.node, store, replied, timeout_s=timeout_s)
            elif isinstance(effect, Committed):
                context.meters.counts[metrics.BYTES_COMMITTED] += len(store.body)
                context.meters.summaries[metrics.APPEND_DURATION].observe(now_s - self._began_s)
                self._on_ended(self._group, AppendStatus.OK)
            else:
                self._not_stored(effect)

    def _not_stored(self, effect: NextWaveAfter | SealedByMajority | NodesetFailed) -> None:
        match effect:
            case NextWaveAfter(milliseconds):
                pause_s = jittered(milliseconds / 1000, self._context.rng)
                self._context.loop.call_later(pause_s, self._next_wave)
            case SealedByMajority():
                self._on_ended(self._group, AppendStatus.SEALED)
            case NodesetFailed(reason):
                loglet = loglet_text(self._store.loglet)
                logger.warning("loglet nodeset insufficient", loglet=loglet, reason=reason)
                self._on_ended(self._group, AppendStatus.RECONFIGURE)
            case _:
                assert_never(effect)

    def _replied(
        self, node: PlainNodeId, sent_s: float, reply: msgspec.Struct | RpcFailure
    ) -> None:
        context = self._context
        # Only saves work: a sealed sequencer releases no append, and starts no wave.
        if context.known_tail.value.is_sealed:
            return
        now_s = context.clock.monotonic()
        if isinstance(reply, LogletHeader):
            context.meters.summaries[metrics.STORE_DURATION, f"N{node}"].observe(now_s - sent_s)
            effects = self._wave.replied(node, reply.status, int(now_s * 1000))
        else:
            effects = self._wave.failed(node, int(now_s * 1000))
        if effects:
            self._run(effects, now_s)
