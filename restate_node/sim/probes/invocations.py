"""A probe for the stages, journals and state of objects that replicas write. See `probes`."""

from __future__ import annotations

from hashlib import blake2b
from typing import Final

from restate_node.protocol.partition.invocations.stages import Stage
from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.invocation_table import (
    INVOCATION,
    RetriedRecord,
    decode_invocation,
    read_invocation,
)
from restate_node.protocol.partition.rows.journal_table import ENTRY, decode_entry
from restate_node.protocol.partition.rows.queue_table import STATE_PATCH
from restate_node.protocol.partition.rows.tables import KIND_BYTES, Mutation, owner_in
from restate_node.protocol.partition.rows.value_table import whole
from restate_node.runtime.simulated.hosts import START_UNIX_MS
from restate_node.sim.history.batches import CallPostponed
from restate_node.sim.history.invocations import (
    EntryDeleted,
    EntryWritten,
    ObjectWritten,
    StageReached,
)
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.probes.cluster import AppliedRecord
from restate_node.sim.workloads.handlers import outcome_text
from restate_node.types.execution.invocations import (
    RAW_ID_BYTES,
    Failure,
    RawInvocationId,
    Success,
    id_text,
)
from restate_node.types.execution.journal import is_command
from restate_node.types.log.offsets import Lsn
from restate_node.types.wal import AttemptProgress, Command, PatchState

FORGOTTEN: Final = "FORGOTTEN"
_DIGEST_BYTES: Final = 6


class JournalProbe:
    """Records an event for each changed row of invocations, journals and state.

    A retry begins a new journal and gets a new outcome, so events call it `inv_1…#1`.
    """

    def __init__(self, recorder: Recorder, *, has_retries: bool = False) -> None:
        self._has_retries = has_retries
        self._recorder = recorder
        self._stages: dict[tuple[str, str], tuple[str, int]] = {}
        """By life and invocation: stage and run."""

    def __call__(self, record: AppliedRecord) -> None:
        writer = _writer(record.where[-1], record.envelope.command)
        for row in record.written:
            kind = row.key[:KIND_BYTES]
            if kind == STATE_PATCH and row.value is None:
                # The patch leaves its queue, and writes the following rows.
                writer = f"patch {row.key[-8:].hex()}"
            elif kind == INVOCATION:
                self._tell_stage(record, row)
            elif kind == ENTRY:
                self._tell_entry(record, row)
            elif kind == tables.STATE and writer:
                owner, _ = owner_in(row.key)
                scope = "" if owner.scope is None else f" in {owner.scope}"
                name = f"{owner.service}/{owner.key}{scope}"
                self._recorder.add(ObjectWritten(*record.where, name, writer))

    def _tell_stage(self, applied: AppliedRecord, row: Mutation) -> None:
        """Record each change of stage once."""
        rows, where = applied.transaction, applied.where
        invocation = RawInvocationId(row.key[KIND_BYTES:])
        name = self._name(applied, invocation)
        located = where[1], name
        if row.value is None:
            self._stages.pop(located, None)
            self._recorder.add(StageReached(*where, name, FORGOTTEN, 0))
            return
        record = decode_invocation(invocation, row.value)
        if record.caller is not None and record.is_postponed(applied.envelope.at_ms):
            self._recorder.add(CallPostponed(*where, name, id_text(record.caller.invocation)))
        stage = record.stage.name, record.run
        if self._stages.get(located) == stage:
            return
        self._stages[located] = stage
        outcome = record.outcome if record.stage is Stage.COMPLETED else None
        text, caller = "", record.caller
        if isinstance(outcome, Success):
            outcome = Success(whole(rows, outcome.value))
        if outcome is not None:
            text = outcome_text(outcome)
        waits = "" if caller is None or caller.completion is None else id_text(caller.invocation)
        is_failure = isinstance(outcome, Failure)
        written_at = (applied.envelope.at_ms - START_UNIX_MS) / 1000
        self._recorder.add(StageReached(*where, name, *stage, text, is_failure, waits, written_at))

    def _name(self, applied: AppliedRecord, invocation: RawInvocationId) -> str:
        record = read_invocation(applied.transaction, invocation) if self._has_retries else None
        suffix = f"#{record.retries}" if isinstance(record, RetriedRecord) else ""
        if record is not None and record.target.service == "Paper":  # Its key has several runs.
            suffix += f"#{record.random_seed:x}"
        return id_text(invocation) + suffix

    def _tell_entry(self, applied: AppliedRecord, row: Mutation) -> None:
        where = applied.where
        if row.value is None:
            invocation = RawInvocationId(row.key[KIND_BYTES : KIND_BYTES + RAW_ID_BYTES])
            index = int.from_bytes(row.key[KIND_BYTES + RAW_ID_BYTES :], "big")
            self._recorder.add(EntryDeleted(*where, self._name(applied, invocation), index))
        else:
            invocation, entry = decode_entry(row.key, row.value)
            written = entry.entry
            content = written.kind.to_bytes(2, "big") + written.payload
            digest = blake2b(content, digest_size=_DIGEST_BYTES).hexdigest()
            text, handler_said = self._name(applied, invocation), is_command(written.kind)
            self._recorder.add(EntryWritten(*where, text, entry.index, handler_said, digest))


def _writer(lsn: Lsn, command: Command) -> str:
    """The invocation or patch that changes state. Empty if the state is deleted with its owner."""
    match command:
        case AttemptProgress():
            return id_text(command.invocation)
        case PatchState():
            return f"patch at {lsn}"
        case _:
            return ""
