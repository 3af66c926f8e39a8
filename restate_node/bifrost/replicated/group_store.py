"""Sends one store group to the log servers. `protocol.log.append_wave` decides.

The wave says where to send the group, when to wait and when to give up. This module sends, and runs
the timeouts and pauses. If the loglet is sealed meanwhile, the group just stops: the seal has
already answered its callers.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final, assert_never

import msgspec
import structlog

from restate_node.bifrost.loglet import OnAppended
from restate_node.bifrost.replicated.loglet_nodes import LogletNodes
from restate_node.bifrost.replicated.record_cache import RecordCache
from restate_node.bifrost.replicated.transfer_time import transfer_s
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
from restate_node.types import metrics
from restate_node.types.fabric import RpcFailure
from restate_node.types.ids import PlainNodeId, loglet_text
from restate_node.types.log_messages import AppendStatus, LogletHeader, Status, Store, StoredRun
from restate_node.types.offsets import OLDEST_OFFSET, LogletTail, TailState

logger = structlog.get_logger(__name__)

STORE_TIMEOUT_S: Final = 2.0
BACK_OFF_MS: Final = 50
GRAYLIST_PENALTY_MS: Final = 1000

OnEnded = Callable[[StoreGroup[OnAppended], AppendStatus], None]
"""Called with OK when the group is committed. After SEALED and RECONFIGURE the loglet accepts no
more records.
"""


def _open_tail() -> Watch[LogletTail]:
    return Watch(LogletTail(TailState.OPEN, OLDEST_OFFSET))


@dataclass(slots=True)
class SequencerContext:
    """What the sequencer shares with its store groups."""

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
    """Stores one group: runs the effects of its `AppendWave`."""

    __slots__ = (
        "_began_s",
        "_context",
        "_group",
        "_now_s",
        "_on_ended",
        "_store",
        "_timer",
        "_wave",
    )

    def __init__(
        self, context: SequencerContext, group: StoreGroup[OnAppended], on_ended: OnEnded
    ) -> None:
        """`on_ended` is called once, or never if the loglet is sealed for another reason before."""
        pause = int(BACK_OFF_MS * context.rng.uniform(0.7, 1.3))
        self._context = context
        self._group = group
        self._on_ended = on_ended
        self._began_s = self._now_s = context.clock.monotonic()
        self._wave = AppendWave(context.nodes.checker, context.rng, context.graylist, pause)
        self._timer: asyncio.TimerHandle | None = None
        self._store = Store(
            context.nodes.params.loglet_id,
            context.nodes.params.sequencer,
            context.known_tail.value.offset,
            group.first_offset,
            group.batch.count,
            group.batch.body,
        )

    def start(self) -> None:
        run = StoredRun(self._group.first_offset, self._group.batch.count, self._group.batch.body)
        self._context.cache.add(self._context.nodes.params.loglet_id, run)
        self._next_wave()

    def _next_wave(self) -> None:
        self._timer = None
        if self._context.known_tail.value.is_sealed:
            return
        known = self._context.known_tail.value.offset
        if known != self._store.known_global_tail:
            self._store = msgspec.structs.replace(self._store, known_global_tail=known)
        self._wave.judge_by(self._context.nodes.checker)
        self._run(self._wave.next_wave(self._now()))

    def _run(self, effects: list[WaveEffect]) -> None:
        for effect in effects:
            match effect:
                case SendStore(node):
                    self._send(node)
                case Committed():
                    self._count_commit()
                    self._stop_timer()
                    self._on_ended(self._group, AppendStatus.OK)
                case NextWaveAfter(milliseconds):
                    self._start_timer(milliseconds / 1000, self._next_wave)
                case SealedByMajority():
                    self._stop_timer()
                    self._on_ended(self._group, AppendStatus.SEALED)
                case NodesetFailed(reason):
                    self._stop_timer()
                    loglet = loglet_text(self._context.nodes.params.loglet_id)
                    logger.warning("loglet nodeset insufficient", loglet=loglet, reason=reason)
                    self._on_ended(self._group, AppendStatus.RECONFIGURE)
                case _:
                    assert_never(effect)

    def _send(self, node: PlainNodeId) -> None:
        timeout_s = STORE_TIMEOUT_S + transfer_s(len(self._store.body))
        if self._timer is None:
            self._start_timer(timeout_s, self._timed_out)
        sent_s = self._now_s
        self._context.fabric.submit(
            node, self._store, lambda reply: self._replied(node, reply, sent_s), timeout_s=timeout_s
        )

    def _replied(
        self, node: PlainNodeId, reply: msgspec.Struct | RpcFailure, sent_s: float
    ) -> None:
        if self._context.known_tail.value.is_sealed:
            return
        if isinstance(reply, LogletHeader):
            self._run(self._wave.replied(node, Status(reply.status), self._now()))
            durations = self._context.meters.summaries[metrics.STORE_DURATION, f"N{node}"]
            durations.observe(self._now_s - sent_s)
        else:
            self._run(self._wave.failed(node, self._now()))

    def _count_commit(self) -> None:
        meters = self._context.meters
        meters.counts[metrics.BYTES_COMMITTED] += len(self._store.body)
        meters.summaries[metrics.APPEND_DURATION].observe(self._now_s - self._began_s)

    def _timed_out(self) -> None:
        self._timer = None
        self._run(self._wave.timed_out(self._now()))

    def _start_timer(self, seconds: float, callback: Callable[[], None]) -> None:
        self._stop_timer()
        self._timer = self._context.loop.call_later(seconds, callback)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _now(self) -> int:
        """Read the clock, once for each event."""
        self._now_s = self._context.clock.monotonic()
        return int(self._now_s * 1000)
