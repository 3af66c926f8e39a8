"""Decides whether code fits a journal, without letting it execute a step.

An SDK executes steps only after it has replayed all commands. So each journal that is sent ends
with its Output or with a *fence*: a command that no handler issues. The SDK reports a mismatch
there, with the index and the command that the code has issued instead.

    recorded   Input  Run a  →a  Run b            Input  Run a  →a  GetPromise
    sent       Input  Run a  →a  FENCE            Input  Run a  →a  GetPromise  FENCE
    fits if    the code issues Run b there        it reaches the fence, or waits …
    then sent                                     Input  Run a  →a  FENCE
    fits if                                       … and reaches this one

A step without a result is never sent, because some SDKs execute it during the replay. Commands
after it are not compared. An SDK does not say where the code has waited or raised, so the second
journal shows whether that was after the last command.

Driven by `roles.admin.replay.replayer`, which passes `wire.replay_entries` as the codec.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import Final, Protocol, TypeAlias

from restate_node.protocol.invocation.own_steps import StepCodec
from restate_node.protocol.invocation.session import (
    AttemptEnded,
    AttemptFailed,
    AttemptSuspended,
    EntriesProposed,
)
from restate_node.types.execution.attempts import JOURNAL_MISMATCH, AttemptFailure
from restate_node.types.execution.failure_texts import differences
from restate_node.types.execution.journal import Entry, MessageType, is_command
from restate_node.types.execution.replays import (
    EXPLICIT_RECOVERY,
    Journal,
    Misfit,
    MisfitCause,
    Verdict,
)

DETAIL_CHARACTERS_MAX: Final = 500

Answer: TypeAlias = EntriesProposed | AttemptSuspended | AttemptEnded | AttemptFailed
"""The first reaction of an SDK to a journal."""
Replays: TypeAlias = Generator[Sequence[Entry], Answer, Verdict]
"""Yields each journal to send, and receives the answer to it."""


class ReplayCodec(StepCodec, Protocol):
    """Creates the fence, and names commands for people."""

    def fence(self) -> Entry: ...

    def label(self, kind: int, name: str | None) -> str: ...

    def label_of(self, command: Entry) -> str: ...


def has_progress(journal: Journal) -> bool:
    """Whether the handler has recorded anything. If not, all code fits the journal."""
    return any(is_command(entry.kind) for entry in journal.entries[1:])


class Replay:
    """The check of one journal that `has_progress`. Its methods raise MalformedMessage."""

    def __init__(self, journal: Journal, codec: ReplayCodec) -> None:
        self._journal = journal
        self._entries = journal.entries
        self._codec = codec
        self._commands = [at for at, entry in enumerate(self._entries) if is_command(entry.kind)]
        """The index of each command among the entries. SDKs count only commands."""

    def verdict(self) -> Replays:
        """Takes one replay or two."""
        if (step := self._first_open_step()) is not None:
            answer = yield self._fenced(step)
            if (issued := _mismatch_at(step, answer)) and self._may_be_step(step, issued):
                return None
            return self._misfit(answer)
        end = len(self._commands)
        if self._command(end - 1).kind == MessageType.OUTPUT_COMMAND:
            answer = yield self._entries
            return None if isinstance(answer, AttemptEnded) else self._misfit(answer)
        answer = yield self._fenced(end)
        if _mismatch_at(end, answer):
            return None
        misfit = self._misfit(answer)
        if self._is_harmless_at_the_end(misfit):
            answer = yield self._fenced(end - 1)
            return None if _mismatch_at(end - 1, answer) else misfit
        return misfit

    def _command(self, number: int) -> Entry:
        return self._entries[self._commands[number]]

    def _first_open_step(self) -> int | None:
        """The number of the first Run command without a result."""
        codec = self._codec
        results = (entry for entry in self._entries if entry.kind == MessageType.RUN_COMPLETION)
        ended = set(map(codec.completion_of, results))
        for number, at in enumerate(self._commands):
            entry = self._entries[at]
            if (
                entry.kind == MessageType.RUN_COMMAND
                and codec.step_of(entry).completion not in ended
            ):
                return number
        return None

    def _fenced(self, commands: int) -> list[Entry]:
        """The entries to replay: so many commands, all notifications in order, and the fence."""
        omitted = set(self._commands[commands:])
        kept = (entry for at, entry in enumerate(self._entries) if at not in omitted)
        return [*kept, self._codec.fence()]

    def _may_be_step(self, number: int, issued: AttemptFailure) -> bool:
        """Whether the code has issued this step, or the SDK does not say what it has issued."""
        kind, name = issued.related_command_type, issued.related_command_name or ""
        if kind == MessageType.RUN_COMMAND:
            return name == self._codec.step_of(self._command(number)).name
        fence = self._codec.fence()
        return kind is None or self._codec.label(kind, name) == self._codec.label_of(fence)

    def _is_harmless_at_the_end(self, verdict: Verdict) -> bool:
        """Whether the handler only waits after its last command, or fails as it did before."""
        cause = verdict.cause if isinstance(verdict, Misfit) else None
        return cause is MisfitCause.WAITS or (
            cause is MisfitCause.RAISES and self._journal.is_failing
        )

    def _misfit(self, answer: Answer) -> Verdict:
        waits = "the code waits for something that the journal does not have"
        if isinstance(answer, AttemptSuspended):
            return Misfit(MisfitCause.WAITS, waits)
        if not isinstance(answer, AttemptFailed):
            return EXPLICIT_RECOVERY  # It has passed the fence.
        failure, number = answer.failure, answer.failure.related_command_index
        if failure.code != JOURNAL_MISMATCH:
            return Misfit(MisfitCause.RAISES, "the code raises an error", detail=_detail(failure))
        if number is None or number >= len(self._commands):
            return Misfit(MisfitCause.WAITS, waits, detail=_detail(failure))
        recorded = self._command(number)
        return Misfit(
            MisfitCause.DIFFERS,
            self._issued(failure, recorded),
            self._codec.label_of(recorded),
            self._commands[number],
            "" if number == self._first_open_step() else _detail(failure),  # It names the fence.
        )

    def _issued(self, failure: AttemptFailure, recorded: Entry) -> str:
        kind, name = failure.related_command_type, failure.related_command_name
        if kind == MessageType.OUTPUT_COMMAND:
            return "the code ends " + ("with another result" if kind == recorded.kind else "there")
        if kind is None:
            return "the code issues another command"
        label = self._codec.label(kind, name)
        if kind == recorded.kind and (not name or label == self._codec.label_of(recorded)):
            return f"the code issues another {label}"
        return f"the code issues {label}"


def _mismatch_at(number: int, answer: Answer) -> AttemptFailure | None:
    """The SDK's report, if the code has matched all commands before this one."""
    if not isinstance(answer, AttemptFailed) or answer.failure.code != JOURNAL_MISMATCH:
        return None
    return answer.failure if answer.failure.related_command_index == number else None


def _detail(failure: AttemptFailure) -> str:
    is_mismatch = failure.code == JOURNAL_MISMATCH
    text = differences(failure.message) if is_mismatch else failure.message
    return " ".join(text.split())[:DETAIL_CHARACTERS_MAX]
