"""Replays: a recorded journal is sent to code, to learn whether the code would accept it.

    Journal ─▶ code ─▶ fits │ does not fit: a Mismatch │ not proven: a Mismatch that is not certain

`protocol.invocation.replay` decides what is sent, and what the answers mean.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Final, TypeAlias

import msgspec

from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.execution.journal import AwaitPoint, Entry
from restate_node.types.execution.targets import Target

CHECK_HEADER: Final = "x-restate-replay-check"
"""The header that each request of a check has, with the value `true`."""
JOURNAL_BYTES_MAX: Final = 64 * 1024 * 1024
"""A larger journal is neither checked nor exported."""


class LastWait(msgspec.Struct, frozen=True, array_like=True):
    """The await point of a handler after its last entry. It may have woken or paused since."""

    point: AwaitPoint
    arrived: tuple[int, ...]
    """The indexes of the awaited notifications that the journal has now."""


class Journal(msgspec.Struct, frozen=True, array_like=True):
    """The entries of an invocation, and what its handler can observe besides them."""

    invocation: RawInvocationId
    target: Target
    random_seed: int
    entries: tuple[Entry, ...]
    deployment: str | None = None
    protocol_version: int | None = None
    """This and `deployment` are None until the handler has added an entry."""
    idempotency_key: str | None = None
    limit_key: str | None = None
    is_failing: bool = False
    """Whether the last attempt has failed, or the whole invocation."""
    paused_by: str | None = None
    """The operator who has paused the invocation, while it is paused."""
    awaiting: AwaitPoint | None = None
    """What the invocation waits for after its last entry, if its partition knows that."""
    last_wait: LastWait | None = None
    is_event: bool = False
    """Whether the input is the event of a failure hook."""
    runs_step: bool = False
    """Whether a step may be running outside of any attempt, as on a worker that stops."""


class MismatchCause(StrEnum):
    """Why an invocation does not fit, or is not known to."""

    DIFFERS = "differs"
    """The code issues another command than the recorded one."""
    WAITS = "waits"
    """The code waits for something that the journal does not have at that point."""
    RAISES = "raises"
    GONE = "gone"
    """The code lacks the handler, or has it in another kind."""
    VERSION = "version"
    """The SDK does not support the protocol version of the journal."""
    UNANSWERED = "unanswered"
    """The service gave no answer, or none that decides: see `InconclusiveReason`."""
    TOO_LARGE = "too-large"
    BUSY = "busy"
    """The invocation cannot move while its handler works."""

    @property
    def is_certain(self) -> bool:
        """Whether the cause proves that the invocation does not fit."""
        return self not in (MismatchCause.UNANSWERED, MismatchCause.TOO_LARGE, MismatchCause.BUSY)


class InconclusiveReason(StrEnum):
    """What a replay check could not prove, although it has found no difference."""

    OPEN_STEP = "open-step"
    WAIT = "wait"
    END = "end"
    INPUT = "input"
    FIELD = "field"
    """A stored input lacks a required field. The code may read it under an alias."""


class Mismatch(msgspec.Struct, frozen=True):
    """Where and how code departs from a journal."""

    cause: MismatchCause
    now: str
    """What happens now, such as `the code issues Run 'screen'`."""
    recorded: str | None = None
    entry: int | None = None
    """The index of the recorded entry, as in `sys_journal`."""
    detail: str = ""
    """The words of the SDK or of the connection."""
    step: int | None = None
    """The number of the recorded command, as in the errors of SDKs and on the web UI."""
    doubt: str | None = None
    """An `InconclusiveReason`, with the cause UNANSWERED."""

    @property
    def may_pass(self) -> bool:
        """Whether the mismatch may be transient, so that repeating the check may change it."""
        is_unanswered = self.cause is MismatchCause.UNANSWERED and self.doubt is None
        return is_unanswered or self.cause is MismatchCause.BUSY

    @property
    def needs_pause(self) -> bool:
        """Whether the invocation must be paused when this code replaces its own.

        That includes an input that the code may be unable to read, which would fail the invocation
        permanently.
        """
        return self.cause.is_certain or self.doubt == InconclusiveReason.FIELD

    def __str__(self) -> str:
        if self.recorded is None:
            return self.now
        return f"entry {self.entry} is {self.recorded}, but {self.now}"


def not_proven(doubt: InconclusiveReason, now: str, detail: str = "") -> Mismatch:
    """Build the verdict for a replay check that found no mismatch, but could not prove a fit."""
    return Mismatch(MismatchCause.UNANSWERED, now, detail=detail, doubt=doubt.value)


class ReplaySkipped(msgspec.Struct, frozen=True):
    """The verdict that the replay check skips all journals of this handler, and why."""

    reason: str


Verdict: TypeAlias = Mismatch | ReplaySkipped | None
"""The result of checking a journal. None means that it fits."""


class Compatibility(StrEnum):
    """The result of a replay check: the code fits, does not fit, or is not proven to fit."""

    FITS = "fits"
    DOES_NOT_FIT = "does not fit"
    NOT_PROVEN = "not proven"

    @staticmethod
    def of(verdict: Verdict) -> Compatibility:
        if verdict is None:
            return Compatibility.FITS
        is_certain = isinstance(verdict, Mismatch) and verdict.cause.is_certain
        return Compatibility.DOES_NOT_FIT if is_certain else Compatibility.NOT_PROVEN


EXPLICIT_RECOVERY: Final = ReplaySkipped("it uses explicit recovery, which ignores journals")
