"""Commands of the service protocol: what the entries of a journal ask for.

An entry is stored as the bytes that an SDK sent. `meaning` decodes those that a server has to
act on into `types.execution.journal_commands`; the others it does not even parse. `command_name` is
what people read in a list of entries.

Strings of the protocol are read as they are; names of state are bytes there and text here, as in
every SDK.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache

from restate_node.types.execution.attempts import MalformedMessage
from restate_node.types.execution.invocations import Header, Outcome, Success
from restate_node.types.execution.journal import Entry, MessageType, SignalIndex, SignalName
from restate_node.types.execution.journal_commands import (
    Attach,
    Call,
    ClearAllState,
    ClearState,
    CompletePromise,
    GetPromise,
    GetState,
    GetStateKeys,
    IdempotentTarget,
    Meaning,
    NoOp,
    OtherInvocation,
    Output,
    PeekPromise,
    SendSignal,
    SetState,
    Sleep,
    WorkflowTarget,
)
from restate_node.wire.awakeable_ids import parse_awakeable_id
from restate_node.wire.pb import service_protocol_pb2 as pb
from restate_node.wire.service_values import (
    fields_with_value,
    parse,
    read_failure,
    read_headers,
    read_invocation,
    tag_of,
    utf8,
    whole_fields,
)

_CACHED_MAX = 512
_CACHED_BYTES_MAX = 1024
_VALUE_OF_INPUT = tag_of(pb.InputCommandMessage.VALUE_FIELD_NUMBER)


def meaning(entry: Entry) -> Meaning:
    """Decode a journal command into the action that it asks for. Raises MalformedMessage."""
    read = _READERS.get(entry.kind)
    if read is None:
        return _NOTHING
    is_small = len(entry.payload) <= _CACHED_BYTES_MAX
    return _read_once(read, entry.payload) if is_small else read(entry.payload)


@lru_cache(maxsize=_CACHED_MAX)
def _read_once(read: Callable[[bytes], Meaning], payload: bytes) -> Meaning:
    """Decode with a cache: a leader checks a command, proposes it, and applies it a moment
    later.
    """
    return read(payload)


def completions(entry: Entry) -> tuple[int, ...]:
    """The completion ids under which a command is answered; raises MalformedMessage."""
    if entry.kind == MessageType.RUN_COMMAND:
        return (parse(pb.RunCommandMessage, entry.payload).result_completion_id,)
    means = meaning(entry)
    match means:
        case Call(completion=None):
            return (means.id_completion,)
        case Call(completion=int(completion)):
            return (means.id_completion, completion)
        case GetState() | GetStateKeys() | GetPromise() | PeekPromise() | CompletePromise():
            return (means.completion,)
        case Sleep() | Attach():
            return (means.completion,)
        case _:
            return ()


def input(argument: bytes, headers: tuple[Header, ...]) -> Entry:
    """Build the Input entry with which a journal begins, from a call's argument and headers."""
    fields: list[bytes] = []
    for header in headers:
        is_small = len(header.name) + len(header.value) <= _CACHED_BYTES_MAX
        fields.append((_known_header if is_small else _header)(header.name, header.value))
    payload = fields_with_value(b"".join(fields), _VALUE_OF_INPUT, argument)
    return Entry(MessageType.INPUT_COMMAND, payload)


def output(value: bytes) -> Entry:
    """Build the Output entry of a handler that has returned this value."""
    message = pb.OutputCommandMessage(value=pb.Value(content=value))
    return Entry(MessageType.OUTPUT_COMMAND, message.SerializeToString())


def _header(name: str, value: str) -> bytes:
    """One header as a field of an Input entry."""
    message = pb.InputCommandMessage()
    message.headers.add(key=name, value=value)
    return message.SerializeToString()


_known_header = lru_cache(maxsize=_CACHED_MAX)(_header)
"""A cache of encoded headers: a client usually sends the same ones with each call."""


def argument(entry: Entry) -> tuple[bytes, tuple[Header, ...]]:
    """Decode the argument and the headers of an Input entry. Raises MalformedMessage."""
    assert entry.kind == MessageType.INPUT_COMMAND, f"type {entry.kind:#06x} is no input"
    message = parse(pb.InputCommandMessage, entry.payload)
    return message.value.content, read_headers(message.headers)


def input_headers(beginning: bytes) -> tuple[Header, ...]:
    """Decode the headers from the first bytes of an Input entry. Raises MalformedMessage."""
    return read_headers(parse(pb.InputCommandMessage, whole_fields(beginning)).headers)


def command_name(entry: Entry) -> str:
    """The name that user code gave to a command, often empty; raises MalformedMessage."""
    if entry.kind == MessageType.SEND_SIGNAL_COMMAND:
        return parse(pb.SendSignalCommandMessage, entry.payload).entry_name
    return parse(pb.RunCommandMessage, entry.payload).name


def state_name(entry: Entry) -> str:
    """The state key that an eager or a lazy read of state asks for. Raises MalformedMessage."""
    if entry.kind == MessageType.GET_LAZY_STATE_COMMAND:
        return _get_state(entry.payload).name
    return _state_name(parse(pb.GetEagerStateCommandMessage, entry.payload).key)


def state_value(entry: Entry) -> bytes | None:
    """The value that an eager read of state has found, or None. Raises MalformedMessage."""
    message = parse(pb.GetEagerStateCommandMessage, entry.payload)
    return message.value.content if message.HasField("value") else None


def state_names(entry: Entry) -> list[str]:
    """The state keys listed in an eager read of all keys, or in the completion of a lazy one.

    Raises MalformedMessage.
    """
    if entry.kind == MessageType.GET_EAGER_STATE_KEYS_COMMAND:
        names = parse(pb.GetEagerStateKeysCommandMessage, entry.payload).value
    else:
        names = parse(pb.NotificationTemplate, entry.payload).state_keys
    return list(map(_state_name, names.keys))


def _output(payload: bytes) -> Output:
    message = parse(pb.OutputCommandMessage, payload)
    match message.WhichOneof("result"):
        case "value":
            return Output(Success(message.value.content))
        case "failure":
            return Output(read_failure(message.failure))
        case _:
            raise MalformedMessage("an output without a result")


def _set_state(payload: bytes) -> SetState:
    message = parse(pb.SetStateCommandMessage, payload)
    return SetState(_state_name(message.key), message.value.content)


def _clear_state(payload: bytes) -> ClearState:
    return ClearState(_state_name(parse(pb.ClearStateCommandMessage, payload).key))


def _clear_all_state(payload: bytes) -> ClearAllState:
    parse(pb.ClearAllStateCommandMessage, payload)
    return ClearAllState()


def _get_state(payload: bytes) -> GetState:
    message = parse(pb.GetLazyStateCommandMessage, payload)
    return GetState(_state_name(message.key), message.result_completion_id)


def _get_state_keys(payload: bytes) -> GetStateKeys:
    return GetStateKeys(parse(pb.GetLazyStateKeysCommandMessage, payload).result_completion_id)


def _get_promise(payload: bytes) -> GetPromise:
    message = parse(pb.GetPromiseCommandMessage, payload)
    return GetPromise(message.key, message.result_completion_id)


def _peek_promise(payload: bytes) -> PeekPromise:
    message = parse(pb.PeekPromiseCommandMessage, payload)
    return PeekPromise(message.key, message.result_completion_id)


def _complete_promise(payload: bytes) -> CompletePromise:
    message = parse(pb.CompletePromiseCommandMessage, payload)
    match message.WhichOneof("completion"):
        case "completion_value":
            outcome = Success(message.completion_value.content)
        case "completion_failure":
            outcome = read_failure(message.completion_failure)
        case _:
            raise MalformedMessage("a completion of a promise without a result")
    return CompletePromise(message.key, outcome, message.result_completion_id)


def _sleep(payload: bytes) -> Sleep:
    message = parse(pb.SleepCommandMessage, payload)
    return Sleep(message.wake_up_time, message.result_completion_id)


def _call(payload: bytes) -> Call:
    message = parse(pb.CallCommandMessage, payload)
    return _any_call(message, message.result_completion_id, None)


def _one_way_call(payload: bytes) -> Call:
    message = parse(pb.OneWayCallCommandMessage, payload)
    return _any_call(message, None, message.invoke_time or None)


def _any_call(
    message: pb.CallCommandMessage | pb.OneWayCallCommandMessage,
    completion: int | None,
    start_at_ms: int | None,
) -> Call:
    return Call(
        service=message.service_name,
        handler=message.handler_name,
        key=message.key,
        argument=message.parameter,
        headers=read_headers(message.headers),
        idempotency_key=message.idempotency_key or None,
        id_completion=message.invocation_id_notification_idx,
        completion=completion,
        start_at_ms=start_at_ms,
        scope=message.scope or None,
        limit_key=message.limit_key or None,
    )


def _send_signal(payload: bytes) -> SendSignal:
    message = parse(pb.SendSignalCommandMessage, payload)
    signal: SignalIndex | SignalName
    match message.WhichOneof("signal_id"):
        case "idx":
            signal = SignalIndex(message.idx)
        case "name":
            signal = SignalName(message.name)
        case _:
            raise MalformedMessage("a signal without a number or name")
    return SendSignal(
        read_invocation(message.target_invocation_id), signal, _signal_outcome(message)
    )


def _signal_outcome(message: pb.SendSignalCommandMessage) -> Outcome | None:
    match message.WhichOneof("result"):
        case "value":
            return Success(message.value.content)
        case "failure":
            return read_failure(message.failure)
        case _:
            return None


def _complete_awakeable(payload: bytes) -> SendSignal:
    message = parse(pb.CompleteAwakeableCommandMessage, payload)
    invocation, signal = parse_awakeable_id(message.awakeable_id)
    match message.WhichOneof("result"):
        case "value":
            outcome = Success(message.value.content)
        case "failure":
            outcome = read_failure(message.failure)
        case _:
            raise MalformedMessage("a completion of an awakeable without a result")
    return SendSignal(invocation, SignalIndex(signal), outcome)


def _attach(payload: bytes) -> Attach:
    message = parse(pb.AttachInvocationCommandMessage, payload)
    return Attach(_other(message), message.result_completion_id, wait=True)


def _get_output(payload: bytes) -> Attach:
    message = parse(pb.GetInvocationOutputCommandMessage, payload)
    return Attach(_other(message), message.result_completion_id, wait=False)


def _other(
    message: pb.AttachInvocationCommandMessage | pb.GetInvocationOutputCommandMessage,
) -> OtherInvocation:
    match message.WhichOneof("target"):
        case "invocation_id":
            return read_invocation(message.invocation_id)
        case "workflow_target":
            return _workflow(message.workflow_target)
        case "idempotent_request_target":
            return _idempotent(message.idempotent_request_target)
        case _:
            raise MalformedMessage("no invocation to attach to")


def _workflow(target: pb.WorkflowTarget) -> WorkflowTarget:
    return WorkflowTarget(target.workflow_name, target.workflow_key, target.scope or None)


def _idempotent(target: pb.IdempotentRequestTarget) -> IdempotentTarget:
    key = target.service_key if target.HasField("service_key") else None
    return IdempotentTarget(
        target.service_name, key, target.handler_name, target.idempotency_key, target.scope or None
    )


def _state_name(key: bytes) -> str:
    return utf8(key, "a name of state")


_NOTHING = NoOp()
_READERS: dict[int, Callable[[bytes], Meaning]] = {
    MessageType.OUTPUT_COMMAND: _output,
    MessageType.GET_LAZY_STATE_COMMAND: _get_state,
    MessageType.SET_STATE_COMMAND: _set_state,
    MessageType.CLEAR_STATE_COMMAND: _clear_state,
    MessageType.CLEAR_ALL_STATE_COMMAND: _clear_all_state,
    MessageType.GET_LAZY_STATE_KEYS_COMMAND: _get_state_keys,
    MessageType.GET_PROMISE_COMMAND: _get_promise,
    MessageType.PEEK_PROMISE_COMMAND: _peek_promise,
    MessageType.COMPLETE_PROMISE_COMMAND: _complete_promise,
    MessageType.SLEEP_COMMAND: _sleep,
    MessageType.CALL_COMMAND: _call,
    MessageType.ONE_WAY_CALL_COMMAND: _one_way_call,
    MessageType.SEND_SIGNAL_COMMAND: _send_signal,
    MessageType.ATTACH_INVOCATION_COMMAND: _attach,
    MessageType.GET_INVOCATION_OUTPUT_COMMAND: _get_output,
    MessageType.COMPLETE_AWAKEABLE_COMMAND: _complete_awakeable,
}
