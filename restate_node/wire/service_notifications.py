"""Notifications of the service protocol: what a runtime writes into a journal.

All of them have the fields of one message, so one encoder and one decoder serve every type. Which
result goes with which type is up to the caller: a Sleep completes with nothing, a Call with an
outcome (`types.execution.journal.MessageType`).
"""

from __future__ import annotations

from restate_node.types.execution.attempts import MalformedMessage
from restate_node.types.execution.invocations import (
    Failure,
    Outcome,
    RawInvocationId,
    Success,
    id_text,
)
from restate_node.types.execution.journal import (
    CompletionId,
    Entry,
    MessageType,
    NotificationId,
    SignalIndex,
    SignalName,
    is_notification,
)
from restate_node.wire.pb import service_protocol_pb2 as pb
from restate_node.wire.service_values import (
    fields_with_value,
    parse,
    read_failure,
    read_invocation,
    tag_of,
    varint,
    with_value,
    write_failure,
)

_VALUE = tag_of(pb.NotificationTemplate.VALUE_FIELD_NUMBER)
_COMPLETION_ID = bytes([pb.NotificationTemplate.COMPLETION_ID_FIELD_NUMBER << 3])
_SMALL_IDS = {_COMPLETION_ID + varint(number): CompletionId(number) for number in range(128)}
"""The small completion ids, by the first two bytes of their notifications."""


def completion(kind: MessageType, completion: int, outcome: Outcome | None) -> Entry:
    """The completion of a command. `outcome` is None if there is no value: for a sleep, or for
    missing state or a missing promise.
    """
    if type(outcome) is Success:  # Each step has one, and protobuf takes three times as long.
        fields = _COMPLETION_ID + varint(completion)
        return Entry(kind, fields_with_value(fields, _VALUE, outcome.value))
    message = pb.NotificationTemplate(completion_id=completion)
    return _with_outcome(kind, message, outcome)


def id_completion(completion: int, invocation: bytes) -> Entry:
    """The completion that gives a caller the id of the new invocation."""
    text = id_text(RawInvocationId(invocation))
    message = pb.NotificationTemplate(completion_id=completion, invocation_id=text)
    return Entry(MessageType.CALL_INVOCATION_ID_COMPLETION, message.SerializeToString())


def keys_completion(completion: int, keys: list[str]) -> Entry:
    """The completion with the names of all state entries."""
    names = pb.StateKeys(keys=[key.encode() for key in keys])
    message = pb.NotificationTemplate(completion_id=completion, state_keys=names)
    return Entry(MessageType.GET_LAZY_STATE_KEYS_COMPLETION, message.SerializeToString())


def signal(signal: SignalIndex | SignalName, outcome: Outcome | None) -> Entry:
    """Build the journal entry for a signal. An `outcome` of None is a signal without a value."""
    match signal:
        case SignalIndex(number):
            message = pb.NotificationTemplate(signal_id=number)
        case SignalName(name):
            message = pb.NotificationTemplate(signal_name=name)
    return _with_outcome(MessageType.SIGNAL_NOTIFICATION, message, outcome)


def notification_id(entry: Entry) -> NotificationId:
    """The id of a notification. Raises MalformedMessage."""
    if (known := _SMALL_IDS.get(entry.payload[:2])) is not None:
        return known  # without a copy of the value
    message = _read(entry)
    match message.WhichOneof("id"):
        case "completion_id":
            return CompletionId(message.completion_id)
        case "signal_id":
            return SignalIndex(message.signal_id)
        case "signal_name":
            return SignalName(message.signal_name)
        case _:
            raise MalformedMessage(f"a notification of type {entry.kind:#06x} without an id")


def outcome(entry: Entry) -> Outcome | None:
    """The value or failure of a notification.

    None if it has neither: void, an invocation id, names of state.
    """
    message = _read(entry)
    match message.WhichOneof("result"):
        case "value":
            return Success(message.value.content)
        case "failure":
            return read_failure(message.failure)
        case _:
            return None


def invocation_id(entry: Entry) -> bytes | None:
    """The invocation id in the completion of a call. None for other notifications."""
    message = _read(entry)
    return read_invocation(message.invocation_id) if message.HasField("invocation_id") else None


def _read(entry: Entry) -> pb.NotificationTemplate:
    assert is_notification(entry.kind), f"type {entry.kind:#06x} is no notification"
    return parse(pb.NotificationTemplate, entry.payload)


def _with_outcome(
    kind: MessageType, message: pb.NotificationTemplate, outcome: Outcome | None
) -> Entry:
    match outcome:
        case None:
            message.void.SetInParent()
        case Success(content):
            return Entry(kind, with_value(message, _VALUE, content))
        case Failure():
            message.failure.CopyFrom(write_failure(outcome))
    return Entry(kind, message.SerializeToString())
