"""The entries that a check of new code adds to a journal before it replays it, and short names for
commands. This module is the codec of `protocol.invocation.replay`.
"""

from __future__ import annotations

from typing import Final

from restate_node.types.execution import journal_commands as does
from restate_node.types.execution.invocations import Failure
from restate_node.types.execution.journal import FIRST_CUSTOM, Entry, MessageType
from restate_node.wire import service_commands, service_notifications
from restate_node.wire.journal_rendering import command_type
from restate_node.wire.pb import service_protocol_pb2 as pb
from restate_node.wire.service_commands import completions
from restate_node.wire.service_control import completion_of, step_of

__all__ = [
    "completion_of",
    "completions",
    "failed_step",
    "fence",
    "label",
    "label_of",
    "step_of",
    "unreadable_step",
]

NAME_CHARACTERS_MAX: Final = 100
_FENCE_NAME: Final = "end of a replay check, which is no error"
"""The fence clears this key of the state, which no handler uses."""
_FENCE: Final = pb.ClearStateCommandMessage(key=_FENCE_NAME.encode(), name=_FENCE_NAME)


def fence() -> Entry:
    """A command that no handler issues, so that a replay ends there with a mismatch."""
    return Entry(MessageType.CLEAR_STATE_COMMAND, _FENCE.SerializeToString())


def failed_step(completion: int) -> Entry:
    """A failed result for a step, which keeps the SDK from running the step in a replay check."""
    failure = Failure(500, "a replay check runs no step")
    return service_notifications.completion(MessageType.RUN_COMPLETION, completion, failure)


def unreadable_step() -> Entry:
    """A malformed Run command, whose name is encoded as a number instead of a text.

    A replay check appends it after the fence, to detect handlers with explicit recovery without
    running them. For such a handler, the Python SDK reads all steps first, and closes the stream at
    this command. For other handlers, the SDK never reads that far. This server's own decoder
    accepts the command.
    """
    return Entry(MessageType.RUN_COMMAND, bytes([pb.RunCommandMessage.NAME_FIELD_NUMBER << 3, 0]))


def label(kind: int, name: str | None) -> str:
    """A short name for a command, such as `Sleep` or `Run 'charge'`."""
    return f"{command_type(kind)} {name[:NAME_CHARACTERS_MAX]!r}" if name else command_type(kind)


def label_of(command: Entry) -> str:
    """The short name of a command, with its key or callee if it has one.

    Raises MalformedMessage.
    """
    if command.kind >= FIRST_CUSTOM or command.kind == MessageType.INPUT_COMMAND:
        return label(command.kind, None)
    match service_commands.meaning(command):
        case does.Call(service, handler):
            name = f"{service}/{handler}"
        case does.SetState(name) | does.ClearState(name) | does.GetState(name):
            pass
        case does.GetPromise(name) | does.PeekPromise(name) | does.CompletePromise(name):
            pass
        case _:
            name = service_commands.command_name(command)
    return label(command.kind, name)
