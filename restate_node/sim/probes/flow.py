"""Probes for flow control. They read rules and stages, and none of the scheduler's own rows."""

from __future__ import annotations

from typing import Final

import msgspec

from restate_node.protocol.partition.flow.rule_table import RULE
from restate_node.protocol.partition.flow.scheduler import ROOT_ID
from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows.invocation_table import INVOCATION, decode_invocation
from restate_node.protocol.partition.rows.tables import KIND_BYTES
from restate_node.protocol.partition.rows.timer_table import TIMER
from restate_node.sim.history.flow import QueueStateChanged, RuleApplied, Standing, StartsDeferred
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.probes.cluster import AppliedRecord
from restate_node.types.execution.invocations import RawInvocationId, id_text
from restate_node.types.execution.rules import Limits
from restate_node.types.execution.scopes import levels_of
from restate_node.types.execution.timers import TimerKind

_ADMIT_ALL: Final = bytes([TimerKind.ADMIT]) + ROOT_ID
"""A part of the key of the scheduler's own timer."""


class FlowProbe:
    """Records changes of flow control when a log record is applied for the first time."""

    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder
        self._applied: dict[int, int] = {}
        self._stages: dict[RawInvocationId, Stage] = {}

    def __call__(self, record: AppliedRecord) -> None:
        *_, partition, lsn = record.where
        if lsn <= self._applied.get(partition, 0):
            return
        self._applied[partition], record_ms = lsn, record.envelope.at_ms
        for row in record.written:
            key, raw = row.key, row.value
            if key.startswith(RULE):
                self._tell_rule(partition, key[KIND_BYTES:].decode(), raw)
            elif key.startswith(TIMER) and _ADMIT_ALL in key:
                self._recorder.add(StartsDeferred(*record.where, raw is not None))
            elif key.startswith(INVOCATION) and raw is not None:
                self._tell_stage(partition, record_ms, RawInvocationId(key[KIND_BYTES:]), raw)

    def _tell_rule(self, partition: int, pattern: str, raw: bytes | None) -> None:
        limits = Limits() if raw is None else msgspec.msgpack.decode(raw, type=Limits)
        rate = (None, 1) if limits.rate is None else (limits.rate.count, limits.rate.burst)
        where = self._recorder.now(), partition, pattern
        self._recorder.add(RuleApplied(*where, raw is not None, limits.concurrency, *rate))

    def _tell_stage(
        self, partition: int, record_ms: int, invocation: RawInvocationId, raw: bytes
    ) -> None:
        record = decode_invocation(invocation, raw)
        former = self._stages.get(invocation)
        if record.target.scope is None or record.stage is former:
            return
        self._stages[invocation] = record.stage
        path = (record.target.scope, *levels_of(record.limit_key))
        what = id_text(invocation), path, _standing(former, record.stage)
        self._recorder.add(QueueStateChanged(self._recorder.now(), partition, record_ms, *what))


def _standing(former: Stage | None, stage: Stage) -> Standing:
    if stage is Stage.INVOKED:
        return "runs"
    if stage is Stage.READY and former in (Stage.SUSPENDED, Stage.PAUSED):
        return "returns"
    if stage is Stage.READY and former is Stage.INVOKED:
        return "backs off"
    if stage is Stage.SUSPENDED:
        return "is suspended"
    return "waits" if stage in (Stage.INBOXED, Stage.READY) else "is away"
