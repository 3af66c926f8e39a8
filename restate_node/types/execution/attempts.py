"""One attempt to run a handler: its start, the SDK's messages, and how it can fail.

    Invocation ─▶ attempt 1 ─▶ failed ─▶ pause ─▶ attempt 2 ─▶ suspended … attempt 3 ─▶ ended
                  SessionStart AttemptFailure

A failed attempt is not a failed invocation (`types.execution.invocations.Failure`).
`protocol.invocation.retry` decides whether and when the next attempt starts.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum, StrEnum
from typing import Final

import msgspec

from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.execution.journal import Entry

PROTOCOL_VERSION_MIN: Final = 5
PROTOCOL_VERSION_MAX: Final = 7
"""Versions of the service protocol that this server supports."""

PYTHON_SDK: Final = "restate-sdk-python"
"""The prefix of the version that the SDK for Python reports."""

THROTTLED: Final = "the throttle worker.invoker."
"""How the column `waits_for` begins while an invocation waits for its node's rate limit."""
RATE_LIMITED: Final = "rate limit `"
CONCURRENCY_LIMITED: Final = "limit `"
HELD_BY_LIMIT: Final = (THROTTLED, RATE_LIMITED, CONCURRENCY_LIMITED)
"""How that column begins while a limit holds an invocation back, even if its attempt is due."""
POSTPONEMENT: Final = "the end of its postponement: "
"""How that column begins while the stop of its caller keeps a call from beginning."""

JOURNAL_MISMATCH: Final = 570
"""The SDK found that the journal does not match its code."""
PROTOCOL_VIOLATION: Final = 571
"""One side sent a message that the protocol does not allow at that point."""
ATTEMPT_FAILED: Final = 500
"""The attempt failed without a more specific reason."""
UNSUPPORTED_MEDIA_TYPE: Final = 415
"""The SDK does not support the protocol version with which its deployment was registered."""


class ErrorCode(StrEnum):
    """Error codes that Restate's documentation explains."""

    ABORTED = "RT0001"
    """The SDK was silent for too long."""
    MESSAGE_TOO_LARGE = "RT0003"
    ATTEMPT_FAILED = "RT0006"
    SERVICE_ERROR = "RT0007"
    """The SDK reported an error."""
    UNREACHABLE = "RT0010"
    """The connection failed or ended too early, or a proxy reported that the service is
    unreachable.
    """
    NO_DEPLOYMENT = "RT0011"
    PROTOCOL_VIOLATION = "RT0012"
    """The response is not that of an SDK: wrong status, content type or messages."""
    VERSION_REFUSED = "RT0015"
    JOURNAL_MISMATCH = "RT0016"
    UNSUPPORTED_COMMAND = "RT0017"
    """Handlers of this kind must not use this command."""
    UNKNOWN_CALLEE = "RT0018"
    BUSY = "RT0023"
    """The service, or a proxy before it, accepts no more requests now."""
    BAD_SCOPE = "RT0024"
    """A handler named a malformed scope or limit key."""


class MalformedMessage(ValueError):
    """The data is not a valid message of the service protocol. The text is a one-line reason."""


class MessageTooLarge(MalformedMessage):
    """A message whose header announces more bytes than allowed. Its payload was not stored."""


class ServiceFrame(msgspec.Struct, frozen=True, gc=False):
    """A message with its header. `kind` is a `types.execution.journal.MessageType` or a custom
    command.
    """

    kind: int
    flags: int
    payload: bytes


class SessionStart(msgspec.Struct, frozen=True):
    """The data that the SDK gets at the start of an attempt.

    `state` has the state entries that the handler can read without a request. `is_state_partial`
    means that there may be more. The retry count and the time since the last stored entry are hints
    for the SDK.
    """

    invocation: RawInvocationId
    protocol_version: int
    journal: Sequence[Entry]
    """The whole journal in order, beginning with the Input command."""
    state: bytes = b""
    """Encoded entries (`ServiceCodec.state_entry`), one after the other."""
    is_state_partial: bool = False
    key: str = ""
    """The key of the virtual object or workflow."""
    retry_count: int = 0
    since_last_entry_ms: int = 0
    random_seed: int = 0
    idempotency_key: str | None = None
    is_bidirectional: bool = True
    """Whether messages can flow both ways at once. If not, the server sends everything it knows,
    then the SDK answers. Nothing can be sent after that."""
    scope: str | None = None
    limit_key: str | None = None


class FailureBehavior(IntEnum):
    """How the SDK wants the server to handle a failed attempt. The numbers are those of the
    protocol.
    """

    RETRY = 0
    PAUSE = 1
    FAIL = 2


class AttemptFailure(msgspec.Struct, frozen=True, array_like=True):
    """Why an attempt failed. Users see this."""

    code: int
    """An HTTP status, JOURNAL_MISMATCH or PROTOCOL_VIOLATION."""
    message: str
    stacktrace: str = ""
    related_command_index: int | None = None
    related_command_name: str | None = None
    related_command_type: int | None = None
    next_retry_delay_ms: int | None = None
    """Replaces the pause of the retry policy once."""
    behavior: FailureBehavior = FailureBehavior.RETRY
    error_code: ErrorCode = ErrorCode.SERVICE_ERROR
    suspicion: int = 0
    """The number of crashes of workers that ran this invocation. See
    `protocol.invocation.crashes`."""


class FailureCounts(msgspec.Struct, frozen=True, array_like=True):
    """How many attempts of an invocation have failed in a row."""

    against_policy: int = 0
    """The failures since the handler last made progress. Its retry policy limits this number."""
    since_entry: int = 0
    """The failures since the handler last added an entry. SDKs compare this with the policy of a
    step."""
    in_step: int = 0
    """The failed attempts in the step of the last failure, or outside of steps if it was in none.
    Users see this number."""

    @property
    def attempts(self) -> int:
        """The number of the attempt that has failed last."""
        return max(self.against_policy, self.since_entry)


NO_FAILURES: Final = FailureCounts()
