"""Finds out what code does with a journal, without letting it execute a step.

An SDK executes steps only after it has replayed all commands. So the first journal that is sent
ends with its Output or with a *fence*: a command that no handler issues. The SDK reports a mismatch
there, with the command that the code has issued instead, or reports that the code waits.

    recorded     Input  Run a  →a  GetPromise
    sent         Input  Run a  →a  GetPromise  FENCE     the code differs, goes on, ends, or waits
    if it waits  Input  Run a  →a  GetPromise            the SDK suspends, and says for what

Where the second journal could let a step run, the fence takes the place of the last command. That
shows only whether the code has waited or raised after all commands.

`replay_continuation` compares the result with what the invocation does now. Driven by
`roles.admin.replay.replayer`, which passes `wire.replay_entries` as the codec.

A changed number of an awakeable is noticed only in an invocation that waits for that awakeable, and
not also for a step. For a call that has recorded nothing, a schema counts as changed if it is gone,
rejects the input, or has a new `pattern` or `format` that the node does not test.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import Final, Protocol, TypeAlias

from restate_node.protocol.invocation.replay_continuation import (
    Continuation,
    Ending,
    RetryableFailure,
)
from restate_node.protocol.invocation.run_steps import StepCodec, suspended_too_soon
from restate_node.protocol.invocation.session import (
    AttemptEnded,
    AttemptFailed,
    AttemptSuspended,
    EntriesProposed,
)
from restate_node.types.execution.attempts import (
    JOURNAL_MISMATCH,
    PROTOCOL_VIOLATION,
    AttemptFailure,
)
from restate_node.types.execution.failure_messages import differences
from restate_node.types.execution.journal import Entry, MessageType, Step, is_command
from restate_node.types.execution.replays import (
    EXPLICIT_RECOVERY,
    InconclusiveReason,
    Journal,
    Mismatch,
    MismatchCause,
    Verdict,
    not_proven,
)

DETAIL_CHARACTERS_MAX: Final = 500
GUARDS_MAX: Final = 32
"""The number of further commands for which a journal without a fence has failures as results. While
one task of a handler waits, another may issue a step before the SDK suspends, and a step with a
result does not run."""
_EAGER_READS: Final = (
    MessageType.GET_EAGER_STATE_COMMAND,
    MessageType.GET_EAGER_STATE_KEYS_COMMAND,
)
_WAITS: Final = "the code waits for something that the journal does not have"
_AFTER_OPEN_STEP: Final = not_proven(
    InconclusiveReason.OPEN_STEP, "a step without a result hides what follows"
)

Answer: TypeAlias = EntriesProposed | AttemptSuspended | AttemptEnded | AttemptFailed
"""The first reaction of an SDK to a journal."""
Replays: TypeAlias = Generator[Sequence[Entry], Answer, Ending | Verdict]
"""Yields each journal to send, and receives the answer to it."""


class ReplayCodec(StepCodec, Protocol):
    """Creates the entries that a check adds, and names commands for people."""

    def fence(self) -> Entry: ...

    def failed_step(self, completion: int) -> Entry: ...

    def completions(self, entry: Entry) -> tuple[int, ...]: ...

    def label(self, kind: int, name: str | None) -> str: ...

    def label_of(self, command: Entry) -> str: ...


def has_progress(journal: Journal) -> bool:
    """Whether the handler has recorded anything. If not, only its input must fit."""
    return any(is_command(entry.kind) for entry in journal.entries[1:])


class Replay:
    """Replays one journal against code, to check that it fits. Methods raise MalformedMessage.

    During a replay, some SDKs execute a step that has no result yet. So the journal is cut before
    such a step, unless `sends_open_steps` is set.
    """

    def __init__(self, journal: Journal, codec: ReplayCodec, *, sends_open_steps: bool) -> None:
        self._journal = journal
        self._entries = journal.entries
        self._codec = codec
        self._sends_open_steps = sends_open_steps
        self._commands = [at for at, entry in enumerate(self._entries) if is_command(entry.kind)]
        """The index of each command among the entries. SDKs count only commands."""
        self._last = len(self._commands) - 1
        self._open_steps = self._find_open_steps()

    def ending(self) -> Replays:
        """What the code does after the last entry, or a verdict that needs no comparison."""
        step = min(self._open_steps, default=None)
        is_in_last_step = step == self._last and self._journal.awaiting is None
        if step is not None and (is_in_last_step or not self._sends_open_steps):
            answer = yield self._fenced(step)
            if (issued := _mismatch_at(step, answer)) and self._may_be_step(step, issued):
                return None if is_in_last_step else _AFTER_OPEN_STEP
            return self._mismatch(answer, fence=step)
        if self._command(self._last).kind == MessageType.OUTPUT_COMMAND:
            answer = yield self._entries
            return None if isinstance(answer, AttemptEnded) else self._mismatch(answer)
        return (yield from self._open_ending())

    def _open_ending(self) -> Replays:
        answer = yield self._fenced(self._last + 1)
        if issued := _mismatch_at(self._last + 1, answer):
            is_output = issued.related_command_type == MessageType.OUTPUT_COMMAND
            return Continuation.OUT if is_output else Continuation.ON
        mismatch = self._mismatch(answer)
        ending: Ending | Verdict
        if isinstance(answer, AttemptSuspended):
            ending = answer.point
        elif self._awaits_open_step(answer):
            ending, mismatch = Continuation.INTO_STEP, Mismatch(MismatchCause.WAITS, _WAITS)
        elif not isinstance(mismatch, Mismatch):
            return mismatch
        elif (
            mismatch.cause is MismatchCause.RAISES and self._journal.awaiting is None and self._last
        ):
            ending = RetryableFailure(mismatch)
        elif mismatch.cause is not MismatchCause.WAITS:
            return mismatch
        elif self._open_steps and self._journal.awaiting is None:
            ending = _AFTER_OPEN_STEP
        else:
            return (yield from self._wait())
        if not self._last:
            return ending
        answer = yield self._fenced(self._last)
        has_reached = _mismatch_at(self._last, answer) or _is_state_read_at_fence(answer)
        return ending if has_reached else mismatch

    def _wait(self) -> Replays:
        """Find out what the code waits for, after it has issued no further command.

        The SDK reports its await point only if the replayed journal has no command left.
        """
        answer = yield [*self._entries, *self._guards()]
        if isinstance(answer, AttemptSuspended):
            return answer.point
        return self._mismatch(answer) if isinstance(answer, AttemptFailed) else Continuation.ON

    def _command(self, number: int) -> Entry:
        return self._entries[self._commands[number]]

    def _find_open_steps(self) -> dict[int, Step]:
        """The Run commands without a result, by their numbers."""
        codec = self._codec
        results = (entry for entry in self._entries if entry.kind == MessageType.RUN_COMPLETION)
        ended = set(map(codec.completion_of, results))
        commands = enumerate(self._entries[at] for at in self._commands)
        steps = (
            (n, codec.step_of(one)) for n, one in commands if one.kind == MessageType.RUN_COMMAND
        )
        return {number: step for number, step in steps if step.completion not in ended}

    def _fenced(self, commands: int) -> list[Entry]:
        """The entries to replay: the first `commands` commands, all notifications, and the fence.

        The fence is a command that no handler issues, so the replay stops there.
        """
        omitted = set(self._commands[commands:])
        kept = (entry for at, entry in enumerate(self._entries) if at not in omitted)
        return [*kept, self._codec.fence()]

    def _guards(self) -> list[Entry]:
        """Failed results to append to the replayed journal, so that the code executes no step.

        An SDK does not run a step that has a result. So each open step gets a result, and so does
        each of the next completion ids, which new steps would take. The search for the next id
        counts eager reads of state, because each takes an id that its entry does not show.
        """
        following = 1
        for at in reversed(self._commands):
            if taken := self._codec.completions(self._entries[at]):
                following += max(taken)
                break
            following += self._entries[at].kind in _EAGER_READS
        ids = [step.completion for step in self._open_steps.values()]
        return [*map(self._codec.failed_step, (*ids, *range(following, following + GUARDS_MAX)))]

    def _may_be_step(self, number: int, issued: AttemptFailure) -> bool:
        """Whether the code has issued this step, or the SDK does not say what it has issued."""
        kind, name = issued.related_command_type, issued.related_command_name or ""
        if kind == MessageType.RUN_COMMAND:
            return name == self._open_steps[number].name
        fence = self._codec.fence()
        return kind is None or self._codec.label(kind, name) == self._codec.label_of(fence)

    def _awaits_open_step(self, answer: Answer) -> bool:
        """Whether the code waits for a step that has no result.

        A newer SDK reports that as a mismatch at the step itself, and an older one suspends.
        """
        if not isinstance(answer, AttemptFailed):
            return False
        failure = answer.failure
        named = failure.related_command_type, failure.related_command_name or ""
        return any(
            failure == suspended_too_soon(step)
            or (_mismatch_at(number, answer) and named == (MessageType.RUN_COMMAND, step.name))
            for number, step in self._open_steps.items()
        )

    def _mismatch(self, answer: Answer, fence: int | None = None) -> Verdict:
        """Turn the SDK's answer to a replay into a verdict that says how the code differs.

        `fence` is the number of the command that was replaced to stop the replay.
        """
        if isinstance(answer, AttemptSuspended):
            return Mismatch(MismatchCause.WAITS, _WAITS)
        if not isinstance(answer, AttemptFailed):
            return EXPLICIT_RECOVERY  # It has passed the fence.
        failure, number = answer.failure, answer.failure.related_command_index
        if _is_state_read_at_fence(answer):
            text = "the SDK rejects an entry, and does not say which"
            return not_proven(InconclusiveReason.WAIT, text, _detail(failure))
        if failure.code != JOURNAL_MISMATCH:
            return Mismatch(
                MismatchCause.RAISES, "the code raises an error", detail=_detail(failure)
            )
        if number is None or number > self._last:
            return Mismatch(MismatchCause.WAITS, _WAITS, detail=_detail(failure))
        recorded = self._command(number)
        return Mismatch(
            MismatchCause.DIFFERS,
            self._issued(failure, recorded),
            self._codec.label_of(recorded),
            self._commands[number],
            "" if number == fence else _detail(failure),  # It names the fence.
            step=number,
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
    """The SDK's failure, if it reports a journal mismatch at the command `number`.

    The code has then matched all earlier commands.
    """
    if not isinstance(answer, AttemptFailed) or answer.failure.code != JOURNAL_MISMATCH:
        return None
    return answer.failure if answer.failure.related_command_index == number else None


def _is_state_read_at_fence(answer: Answer) -> bool:
    """Whether a read of state has met the fence.

    The SDK for Java reports that as a violation, without an index.
    """
    return isinstance(answer, AttemptFailed) and answer.failure.code == PROTOCOL_VIOLATION


def _detail(failure: AttemptFailure) -> str:
    is_mismatch = failure.code == JOURNAL_MISMATCH
    text = differences(failure.message) if is_mismatch else failure.message
    return " ".join(text.split())[:DETAIL_CHARACTERS_MAX]
