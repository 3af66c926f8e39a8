"""Records of a partition's log as bytes: one format byte, then msgpack.

    01 | [dedup, partition key, command]        a union is an array that begins with its tag

The first byte is the lowest format (`types.data_format`) that can hold the record. So a cluster
whose nodes know a newer format can still go back to an older release while nothing has needed it.

A record is encoded once, by its writer, and decoded once by each replica.

A record that cannot be decoded is a value, not an exception: the reader must stop there and say
why. The reason tells corruption from a newer release.
"""

from __future__ import annotations

from operator import attrgetter
from typing import Any, Final, get_args

import msgspec

from restate_node.types.data_format import Feature, Format, objection
from restate_node.types.execution.invocations import ANSWER_KEPT_MS, InvocationLimits, Origin
from restate_node.types.execution.journal import CANCEL_SIGNAL, MessageType, SignalIndex
from restate_node.types.execution.progress import COUNTS, RETRY_AT, BackingOff
from restate_node.types.execution.schedules import ConditionalUpdate, Create, Detach, Update
from restate_node.types.execution.workflow_transfer import KeptText
from restate_node.types.log.records import RecordBatch, pack_parts
from restate_node.types.messages.invocations import ControlAction
from restate_node.types.texts.decoding import is_newer
from restate_node.types.wal import (
    AdvanceSchedule,
    AnnounceTimeout,
    ApplyControl,
    AttemptProgress,
    AttemptProgressWithHook,
    ChangeRules,
    ChangeSchedule,
    Command,
    ContinueWorkflow,
    Envelope,
    Ingest,
    IngestWithBookmark,
    Invoke,
    Notify,
    PauseIncompatible,
    PauseStranded,
    PropagateEvent,
    Terminate,
    TransferWorkflowPart,
    UndecodableRecord,
)
from restate_node.wire.service_notifications import signal

LARGE_BYTES: Final = 128 * 1024
"""The size above which an attempt's report may hold a result that format 2 stores in another place.
Release 0.1.0 can read smaller ones, so most clusters can go back to it."""
TAGS: Final = frozenset(str(kind.__struct_config__.tag) for kind in get_args(Command))

_DAMAGED: Final = (msgspec.DecodeError, ValueError, OverflowError, RecursionError)
_FEATURE_OF_ENTRY: Final[dict[int, Feature]] = {
    MessageType.SEND_SIGNAL_COMMAND: Feature.STOPS,
    MessageType.COMPLETE_PROMISE_COMMAND: Feature.RESTARTS,  # It notes the time of the completion.
}
_MAY_START: Final = frozenset(
    (
        *(AttemptProgressWithHook, AnnounceTimeout, PauseStranded, PauseIncompatible),
        *(Ingest, IngestWithBookmark, PropagateEvent, ContinueWorkflow),
        *(ChangeSchedule, AdvanceSchedule),
    )
)
"""The commands that can contain a retention, beside `Invoke` and `AttemptProgress`."""
_HELD_MS: Final = attrgetter("held_ms")
_KIND: Final = attrgetter("kind")
_CANCELLATION: Final = signal(SignalIndex(CANCEL_SIGNAL), None)
_KEY_MAX: Final = (1 << 64) - 1
_NEWER: Final = "it was written by a newer release of restate-node: start that one, or a newer one"
_FORMATS: Final = frozenset(map(int, Format))
_PREFIXES: Final = {number: bytes((number,)) for number in Format}
_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Envelope)


def encode_record(envelope: Envelope, known: int = Format.FIRST) -> bytes:
    """Encode a record for the log. All nodes of the cluster know the format `known`."""
    return b"".join(_parts(envelope, known))


def encode_batch(envelope: Envelope, known: int) -> RecordBatch:
    """Encode a record as a batch of one, which saves a copy of the payload."""
    return pack_parts(*_parts(envelope, known))


def _parts(envelope: Envelope, known: int) -> tuple[bytes, bytes]:
    assert 0 <= envelope.partition_key <= _KEY_MAX, "a partition key has 64 bits"
    command, payload = envelope.command, _encoder.encode(envelope)
    needed = _lowest_format(command)
    for feature in _applied_differently(command, len(payload)):
        if needed < feature.since <= known:
            needed = feature.since
    return _PREFIXES[needed], payload


def _applied_differently(command: Command, size_bytes: int) -> list[Feature]:
    """The features that change how replicas apply this command.

    The record's format is raised for each of these features that all nodes know.
    """
    if not isinstance(command, AttemptProgress):
        if type(command) is Invoke:
            is_short = 0 < command.invocation.retention.outcome_ms < ANSWER_KEPT_MS
            return [Feature.SHORT_RETENTION] if is_short else []
        return [Feature.STOPS] if _may_stop_or_restart(command) else []
    found = [Feature.LARGE_RESULTS] if size_bytes > LARGE_BYTES else []
    if type(command) is AttemptProgressWithHook:
        found.append(Feature.PASSED_EVENTS)
    if any(map(_HELD_MS, command.entries)):
        found.append(Feature.STEP_STARTS)
    found += filter(None, map(_FEATURE_OF_ENTRY.get, map(_KIND, command.entries)))
    return found


def _may_stop_or_restart(command: Command) -> bool:
    """Whether the command may stop or restart an invocation, which format 5 applies differently.

    See `Feature.STOPS` and `Feature.OPEN_RESTARTS`.
    """
    match command:
        case Notify():
            return command.signal == _CANCELLATION
        case ApplyControl():
            return command.control in (
                ControlAction.CANCEL,
                ControlAction.KILL,
                ControlAction.RESTART_AS_NEW,
            )
        case _:
            return type(command) in (Terminate, ContinueWorkflow, AdvanceSchedule)


def _lowest_format(command: Command) -> Format:
    """The format that introduced the command, or the newest feature that it contains."""
    if type(command) is AttemptProgress:
        is_scoped = False
        for entry in command.entries:
            if entry.callee is not None and entry.callee.retention.attempts_max:
                return Feature.ATTEMPT_CAPS.since
            is_scoped |= entry.is_scoped
        if command.events and command.events[-1].kind == RETRY_AT:
            return Feature.RETRY_TIMES.since
        if command.events and any(event.kind == COUNTS for event in command.events):
            return Feature.FAILURE_COUNTS.since
        if type(command.end) is BackingOff:
            return Feature.FLOW_CONTROL.since
        if is_scoped:
            return Feature.SCOPES.since
    elif type(command) is Invoke:
        if command.invocation.retention.attempts_max:
            return Feature.ATTEMPT_CAPS.since
        if command.invocation.origin is Origin.HOOK:
            return Feature.HOOKS.since
        if command.invocation.pieces > 0:
            return Feature.PIECES.since
        if command.invocation.target.scope is not None:
            return Feature.SCOPES.since
    elif type(command) in _MAY_START and any(one.attempts_max for one in _retentions(command)):
        return Feature.ATTEMPT_CAPS.since
    elif type(command) is ChangeSchedule and type(command.change) is Update:
        return Feature.SCHEDULE_UPDATES.since
    elif type(command) is ChangeSchedule and type(command.change) is Detach:
        return Feature.DETACHED_RUNS.since
    elif type(command) is ChangeSchedule and type(command.change) is ConditionalUpdate:
        return Feature.CONDITIONAL_UPDATES.since
    elif type(command) is TransferWorkflowPart and type(command.part) is KeptText:
        return Feature.STREAMS.since
    elif type(command) is ChangeRules:
        rates = [limits.rate for _, limits in command.changes if limits and limits.rate]
        return max((rate.feature.since for rate in rates), default=command.since)
    return command.since


def _retentions(command: Command) -> list[InvocationLimits]:
    """The retentions of the invocations that a command of `_MAY_START` may start."""
    match command:
        case AttemptProgressWithHook():
            calls = command.hook, *(entry.callee for entry in command.entries)
        case AnnounceTimeout() | PauseStranded():
            calls = (command.hook,)
        case Ingest():
            calls = tuple(call for _, call in command.calls)
        case PropagateEvent(event=call) | ContinueWorkflow(invocation=call):
            calls = (call,)
        case ChangeSchedule(change=Create() | Update() as change):
            calls = (change,)
        case ChangeSchedule(change=ConditionalUpdate(update=change)):
            calls = (change,)
        case AdvanceSchedule():
            calls = (command,)
        case _:
            calls = ()
    return [call.retention for call in calls if call is not None]


def format_of_record(record: bytes | memoryview) -> int:
    """The lowest format that can hold the record, which MUST have been decoded."""
    return record[0]


def decode_record(record: bytes | memoryview) -> Envelope | UndecodableRecord:
    """Decode a record. Never raises."""
    if not record or record[0] not in _FORMATS:
        return _without_known_format(record)
    payload = memoryview(record)[1:]
    try:
        return _decoder.decode(payload)
    except _DAMAGED as error:
        return _unreadable(payload, error)


def _without_known_format(record: bytes | memoryview) -> UndecodableRecord:
    if not record:
        return UndecodableRecord("the record is empty: the log is damaged")
    if (reason := objection(record[0])) is not None:
        return UndecodableRecord(f"the record has {reason}", is_newer=True)
    return UndecodableRecord("the record is damaged: it has no format")


def _unreadable(payload: memoryview, error: Exception) -> UndecodableRecord:
    tag = _command_tag(payload)
    if tag is not None and tag not in TAGS:
        return UndecodableRecord(f"the command {tag!r} is not known; {_NEWER}", is_newer=True)
    if tag is not None and is_newer(error):
        return UndecodableRecord(f"the record has more than is known; {_NEWER}", is_newer=True)
    return UndecodableRecord(f"the record is damaged: {error}")


def _command_tag(payload: memoryview) -> str | None:
    try:
        loose: Any = msgspec.msgpack.decode(payload)
        tag: Any = loose[2][0]
    except (*_DAMAGED, TypeError, LookupError):
        return None
    return tag[:64] if isinstance(tag, str) else None
