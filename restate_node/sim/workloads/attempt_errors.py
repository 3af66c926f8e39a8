"""The exceptions that end an attempt of a simulated handler without a result."""

from __future__ import annotations

from typing import Final

from google.protobuf.message import Message

from restate_node.types.execution.journal import MessageType, NotificationId
from restate_node.wire.pb import service_protocol_pb2 as pb

JOURNAL_MISMATCH: Final = 570


class SuspendedError(Exception):
    """The attempt suspends: the handler awaits notifications, but the server's side is closed."""

    def __init__(self, *awaited: NotificationId) -> None:
        super().__init__(*awaited)
        self.awaited = awaited


class HungStepError(Exception):
    """A step of the handler never ends, and the attempt suspends.

    Some SDKs suspend like this, although only they can complete the step.
    """


class Cancelled(Exception):
    """The invocation received the cancel signal."""


class TerminalError(Exception):
    """The handler ends with a terminal error. The arguments are its code and message."""


class RetryableError(RuntimeError):
    """The attempt fails because of the handler, not the server. With `pauses` the handler asks to
    be paused for an operator (only version 7).
    """

    def __init__(self, text: str, *, pauses: bool = False) -> None:
        super().__init__(text)
        self.pauses = pauses


class ProtocolViolation(Exception):
    """The server violated the protocol."""


class NondeterminismError(ProtocolViolation):
    """The handler has issued another command than the journal has."""

    def __init__(self, text: str, index: int, kind: MessageType, issued: Message) -> None:
        super().__init__(text)
        self.report = pb.ErrorMessage(
            code=JOURNAL_MISMATCH,
            related_command_index=index,
            related_command_type=kind,
            related_command_name=getattr(issued, "name", None),
        )
