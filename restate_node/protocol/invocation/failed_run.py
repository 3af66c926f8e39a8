"""Reads from a failed journal what has ended its run, and finds the *cut*, at which a retry begins.

    1 Run cover  2 →fails  3 Run voice  4 →fails  5 Run note  6 →note  7 Output: voice's error
                 stays caught           cut

The cut is never before a success, except that the last step may run again: under the same identity,
earlier steps would get the keys and random values that they have used. Used by `retry_division`.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from restate_node.protocol.invocation.recorded_commands import RecordedCommand, recorded_commands
from restate_node.protocol.partition.apply_context import JournalCodec
from restate_node.types.execution import journal_commands as does
from restate_node.types.execution.invocations import Failure
from restate_node.types.execution.journal import CANCEL_SIGNAL, MessageType, SignalIndex
from restate_node.types.execution.replays import Journal
from restate_node.types.execution.targets import Target

CANCEL: Final = SignalIndex(CANCEL_SIGNAL)
STEPS_AND_CALLS: Final = (
    MessageType.CALL_COMMAND,
    MessageType.ONE_WAY_CALL_COMMAND,
    MessageType.RUN_COMMAND,
)
FROM_OUTSIDE: Final = (
    MessageType.SLEEP_COMPLETION,
    MessageType.GET_PROMISE_COMPLETION,
    MessageType.SIGNAL_NOTIFICATION,
)


class FailedRun:
    """The commands, signals and error of a failed journal. Raises MalformedMessage."""

    def __init__(self, journal: Journal, codec: JournalCodec) -> None:
        self.journal = journal
        self.commands = recorded_commands(codec, journal.entries)
        self.output = next((x for x in self.commands if x.kind == MessageType.OUTPUT_COMMAND), None)
        """None after a kill, also by the retry policy."""
        self.end = len(journal.entries) if self.output is None else self.output.index
        meaning = self.output and self.output.meaning
        self._error = meaning.outcome if isinstance(meaning, does.Output) else None
        self.signals: list[int] = []
        self.cancellations: list[int] = []
        self.rejection: int | None = None
        """The index of the rejected awakeable whose error has ended the run."""
        self.events: list[int] = []
        """The indexes of the other timers, promises and signals that have come before the end."""
        for index, entry in enumerate(journal.entries):
            is_signal = entry.kind == MessageType.SIGNAL_NOTIFICATION
            if is_signal and codec.notification_id(entry) == CANCEL:
                self.cancellations.append(index)
                continue
            if is_signal:
                self.signals.append(index)
            if entry.kind not in FROM_OUTSIDE or index >= self.end:
                continue
            if is_signal and self.rejection is None and self._is_error(codec.outcome(entry)):
                self.rejection = index
            else:
                self.events.append(index)

    @property
    def has_own_error(self) -> bool:
        """Whether the handler has raised an error that none of its steps and calls had."""
        is_passed_on = any(self._is_error(one.failure) for one in self.commands)
        return self.output is not None and not is_passed_on

    def cut(self, step: str | None) -> int | None:
        """The index at which a retry from `step` begins. None if it cannot begin there."""
        failed = sorted((one for one in self.commands if one.failure), key=result_index)
        if step is None:
            chosen = self._causes([one for one in failed if result_index(one) < self.end])
        elif not (chosen := [one for one in failed if one.is_named(step)]):
            last = (one for one in (self.last_success(), self.output) if one is not None)
            return next((one.index for one in last if one.is_named(step)), None)
        cut = min((self.end, *self.cancellations, *map(result_index, chosen)))
        # Failures that no work has followed are part of this one, as after a `gather`.
        work = (one.index for one in self.with_effects(self.commands) if one.index < cut)
        since = max(work, default=0)
        return min((cut, *(at for at in map(result_index, failed) if at > since)))

    def _causes(self, failed: list[RecordedCommand]) -> list[RecordedCommand]:
        """The failures of the step whose error has ended the run, or else that has failed last."""
        if not failed or self.output is None or self.cancellations or self.rejection:
            return []
        cause = ([one for one in failed if self._is_error(one.failure)] or failed)[-1]
        alike = [one for one in failed if one.label == cause.label]
        if self.has_own_error:
            return alike
        # A failure that successful work has followed was handled, as by a fallback. Calls of the
        # same handler do not show that: they may be the rest of a fan-out.
        work = (x for x in self.with_effects(self.commands) if x.index < cause.index)
        done = (x.index for x in work if not x.failure and x.handler != cause.label)
        since = max(done, default=0)
        return [one for one in alike if result_index(one) > since]

    def last_success(self) -> RecordedCommand | None:
        """The step or call that may run again, since no work and no answer has followed it."""
        end = self.rejection or self.end
        last = next((x for x in reversed(self.with_effects(self.commands)) if x.index < end), None)
        if last is None or last.kind not in STEPS_AND_CALLS or last.failure or not self.output:
            return None
        return None if any(last.index < at < end for at in self.events) else last

    def with_effects(self, commands: list[RecordedCommand]) -> list[RecordedCommand]:
        """Those of the commands whose effect a retry cannot take back.

        The cancellation of an awaited call is none of them, since a retry reaches that callee.
        """
        awaited = {one.callee for one in self.commands if one.completion is not None}
        effects = (one for one in commands if effect_of(one, self.journal.target) is not None)
        return [one for one in effects if not _cancels(one, awaited)]

    def _is_error(self, outcome: object) -> bool:
        error = self._error
        if not isinstance(outcome, Failure) or not isinstance(error, Failure):
            return False
        return (outcome.code, outcome.message) == (error.code, error.message)


def result_index(command: RecordedCommand) -> int:
    """The index of its result, or 0."""
    return command.result or 0


def _cancels(command: RecordedCommand, callees: Container[object]) -> bool:
    sent = command.meaning
    is_signal = isinstance(sent, does.SendSignal)
    return is_signal and sent.signal == CANCEL and sent.invocation in callees


def effect_of(command: RecordedCommand, target: Target) -> str | None:
    """The name of a command whose effect a retry cannot take back. None for any other."""
    match command.meaning:
        case does.Call():
            return command.handler
        case does.SendSignal(signal=signal):
            return "(cancel)" if signal == CANCEL else "(signal)"
        case does.CompletePromise():
            return "(promise)"
        case does.SetState() | does.ClearState() | does.ClearAllState():
            return "(state)" if target.kind.is_exclusive else None
        case _:
            is_step = command.kind == MessageType.RUN_COMMAND
            return (command.name or "(unnamed)") if is_step else None
