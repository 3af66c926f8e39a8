"""Decides what a retry keeps of a failed journal, or refuses it. The *cut* is the first failure.

    0 Input  1 Call a  2 Call b  3 →a fails  4 Call c  5 →b  6 →c  7 Run  8 →Run  9 Output
    └────────── kept ─────────┘  cut         later     kept        later
    a is open again

An SDK issues a command only when it has all that the handler has awaited before. So a command
before the cut is no reaction to the failure. Of a later one the journal does not tell: `c` may be a
sibling of `a`, or may undo `b`. It is a sibling if the code makes it without any answer from the
cut on. About each other one the operator must decide.

`divide` yields each journal to replay on the newest code, and receives how that code goes on.
Driven by `roles.admin.replay.retry_planner`.
"""

from __future__ import annotations

import shlex
from bisect import bisect_right
from collections import Counter
from collections.abc import Generator, Iterable, Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import Final, TypeAlias

from restate_node.protocol.invocation.await_points import notifications
from restate_node.protocol.invocation.recorded_commands import RecordedCommand, recorded_commands
from restate_node.protocol.invocation.replay_continuation import (
    Continuation,
    Ending,
    RetryableFailure,
)
from restate_node.protocol.partition.apply_context import JournalCodec
from restate_node.types.execution import journal_commands as does
from restate_node.types.execution.invocations import RawInvocationId, id_text
from restate_node.types.execution.journal import (
    CANCEL_SIGNAL,
    AwaitPoint,
    CompletionId,
    Entry,
    MessageType,
    SignalIndex,
)
from restate_node.types.execution.replays import Journal, Mismatch, ReplaySkipped, Verdict
from restate_node.types.execution.retries import RetryTerms
from restate_node.types.execution.targets import Target

NAMES_MAX: Final = 20
NAME_CHARACTERS_MAX: Final = 200
TIMER_MARGIN_MS: Final = 10_000
"""A timer that is due so soon counts as expired, since it may fire before the handler runs."""
_CANCEL: Final = SignalIndex(CANCEL_SIGNAL)
_FANNED_OUT: Final = (
    MessageType.CALL_COMMAND,
    MessageType.ONE_WAY_CALL_COMMAND,
    MessageType.RUN_COMMAND,
)
_FROM_OUTSIDE: Final = (
    MessageType.SLEEP_COMPLETION,
    MessageType.GET_PROMISE_COMPLETION,
    MessageType.SIGNAL_NOTIFICATION,
)

Replayed: TypeAlias = Ending | Verdict
_Replays: TypeAlias = Generator[Sequence[Entry], Replayed, Replayed]


class RetryRefused(Exception):
    """A retry could do harm, or cannot work. The text continues "it" or "its callee"."""


@dataclass(frozen=True, slots=True)
class Division:
    """A journal, divided for a retry. `RetryPlan` explains the first three fields."""

    cut: int
    kept: tuple[int, ...]
    is_rewound: bool
    open: list[RecordedCommand]
    """The commands that stay and lack a result."""
    reused: list[RecordedCommand]
    """The later calls that the operator keeps."""
    repeated: list[RecordedCommand]
    """The other later commands that have an effect."""
    abandoned: frozenset[int]
    """The indexes of the steps and calls that the handler may have given up on. Their failures
    stay."""
    timers: tuple[int, ...]
    """The indexes of the timers that begin again."""


def divide(
    journal: Journal, codec: JournalCodec, terms: RetryTerms, now_ms: int
) -> Generator[Sequence[Entry], Replayed, Division]:
    """Divide a failed journal. Raises RetryRefused and MalformedMessage."""
    failed = _FailedJournal(journal, codec, terms, now_ms)
    yield from failed.keep_siblings()
    failed.check_later_commands()
    abandoned = yield from failed.find_abandoned()
    failed.check_timers()
    return failed.division(abandoned)


def retry_command(invocation: RawInvocationId, terms: RetryTerms) -> str:
    """The command line for a retry with these terms."""
    flags = [("--from", terms.step)] if terms.step else []
    flags += (("--keep", name) for name in dict.fromkeys(terms.keep))
    flags += (("--repeat", name) for name in dict.fromkeys(terms.repeat))
    words = (f"{flag} {shlex.quote(name[:NAME_CHARACTERS_MAX])}" for flag, name in flags)
    return " ".join(("restatectl invocations retry", id_text(invocation), *words))


class _FailedJournal:
    """The commands of a journal before and behind its cut."""

    def __init__(
        self, journal: Journal, codec: JournalCodec, terms: RetryTerms, now_ms: int
    ) -> None:
        self._journal, self._entries, self._terms = journal, journal.entries, terms
        commands = recorded_commands(codec, journal.entries)
        signals = {
            index: codec.notification_id(entry)
            for index, entry in enumerate(journal.entries)
            if entry.kind == MessageType.SIGNAL_NOTIFICATION
        }
        self._signals = [index for index, signal in signals.items() if signal != _CANCEL]
        self._cancellations = [index for index, signal in signals.items() if signal == _CANCEL]
        self._cut, self._is_rewound = self._find_cut(commands)
        self._kept = [one for one in commands if one.index < self._cut]
        self._later = commands[len(self._kept) :]
        # A timer that has fired while the handler ran is a fact: it may have acted on it.
        ended_at, due_ms = _output_index(commands) or self._cut, now_ms + TIMER_MARGIN_MS
        self._timers = {
            one.index: one
            for one in self._kept
            if isinstance(one.meaning, does.Sleep)
            and (one.result >= ended_at if one.result else one.meaning.wake_up_ms <= due_ms)
            and _timer_name(one) not in terms.keep
        }
        """The timers that have expired since the failure, and must not stay so."""
        self._fired = [
            _timer_name(one)
            for one in self._kept
            if isinstance(one.meaning, does.Sleep) and self._cut <= (one.result or 0) < ended_at
        ]

    def _find_cut(self, commands: list[RecordedCommand]) -> tuple[int, bool]:
        end, step = _output_index(commands) or len(self._entries), self._terms.step
        named = commands if step is None else [one for one in commands if one.is_named(step)]
        failures = [one.result or end for one in named if one.failure]
        if step is None:
            return min((end, *failures, *self._cancellations)), False
        if failures:
            return min(end, *failures), False
        if not named:
            raise RetryRefused(f"has no such step: {_shown(step)}")
        if len(named) > 1:
            numbers = ", ".join(str(one.number) for one in named[:NAMES_MAX])
            raise RetryRefused(
                f"has {len(named)} steps {_shown(step)}, and none has failed: "
                f"give --from the number of one, such as {numbers}"
            )
        return max(1, named[0].index), True

    def keep_siblings(self) -> Generator[Sequence[Entry], Replayed, None]:
        """Keep the rest of a fan-out that was still being recorded at the failure."""
        kind = self._later[0].kind if self._later else None
        if self._is_rewound or kind not in _FANNED_OUT:
            return
        siblings = list(takewhile(lambda one: one.kind == kind, self._later))
        indexes = (index for one in siblings for index in (one.index, one.callee_index) if index)
        replayed = yield from self._replay(indexes)
        if not isinstance(replayed, Mismatch | RetryableFailure):
            self._kept += siblings
            del self._later[: len(siblings)]

    def check_later_commands(self) -> None:
        """Refuse unless the terms name each later command that has an effect."""
        terms = self._terms
        unnamed = [
            one
            for one in self._with_effects(self._later)
            if one.handler not in terms.keep and self._effect(one) not in terms.repeat
        ]
        if self._is_rewound or not unnamed:
            return
        counts = Counter(self._effect(one) or "" for one in unnamed)
        names, calls = list(counts)[:NAMES_MAX], {one.handler for one in unnamed}
        keep = (*terms.keep, *(name for name in names if name in calls))
        repeat = (*terms.repeat, *(name for name in names if name not in calls))
        raise RetryRefused(
            f"went on with {_listed(counts)} after the failure. If that has undone earlier work, "
            "retry --from that work. If the failure was caught for good, retry --from the step "
            "that failed later. "
            f"Otherwise run `{self._command(RetryTerms(terms.step, keep, repeat))}`"
        )

    def check_timers(self) -> None:
        """Refuse if a timer has expired since the failure: it may be a deadline."""
        terms, expired = self._terms, map(_timer_name, self._timers.values())
        if fired := Counter(name for name in self._fired if name not in terms.keep):
            anyway = RetryTerms(terms.step, (*terms.keep, *list(fired)[:NAMES_MAX]), terms.repeat)
            raise RetryRefused(
                f"has timers that fired between the failure and its end: {_listed(fired)}. If one "
                f"is a deadline, retry --from that timer. Otherwise run `{self._command(anyway)}`"
            )
        if not (counts := Counter(name for name in expired if name not in terms.repeat)):
            return
        names = list(counts)[:NAMES_MAX]
        anew = RetryTerms(terms.step, terms.keep, (*terms.repeat, *names))
        as_they_are = RetryTerms(terms.step, (*terms.keep, *names), terms.repeat)
        raise RetryRefused(
            f"has timers that have expired since the failure: {_listed(counts)}. At a deadline, "
            f"the handler would give up. `{self._command(anew)}` lets them begin again, and "
            f"`{self._command(as_they_are)}` leaves them expired"
        )

    def find_abandoned(self) -> Generator[Sequence[Entry], Replayed, frozenset[int]]:
        """Check that the code fits, and still wants what has failed. Returns what it may not."""
        replayed = yield from self._replay(self._kept_behind_cut(frozenset()))
        if isinstance(replayed, RetryableFailure):
            replayed = replayed.mismatch
        if isinstance(replayed, Mismatch) and not replayed.doubt:
            detail = f" ({replayed.detail})" if replayed.detail else ""
            raise RetryRefused(f"does not fit the newest code: {replayed}{detail}")
        unfinished = [one for one in self._kept if one.kind in _FANNED_OUT and self._is_open(one)]
        failures = {one.index for one in unfinished if one.failure}
        abandoned = frozenset(one.index for one in unfinished)
        if replayed is not Continuation.OUT:
            abandoned = self._left_behind(unfinished, replayed)
        if failures and (failures <= abandoned or (yield from self._ignores(replayed))):
            raise RetryRefused(
                "would end without its failed calls, as after a timeout: "
                "retry --from the first step that must run again"
            )
        return abandoned

    def division(self, abandoned: frozenset[int]) -> Division:
        """The result, once all checks have passed."""
        later = self._with_effects(self._later)
        stay_failed = {one.index for one in self._kept if one.failure and one.index in abandoned}
        return Division(
            self._cut,
            tuple(sorted(self._kept_behind_cut(abandoned))),
            self._is_rewound,
            [one for one in self._kept if self._is_open(one) and one.index not in stay_failed],
            [one for one in later if one.handler in self._terms.keep],
            [one for one in later if one.handler not in self._terms.keep],
            abandoned,
            tuple(self._timers),
        )

    def _left_behind(self, unfinished: list[RecordedCommand], replayed: Replayed) -> frozenset[int]:
        """The steps and calls that the handler does not wait for, and may have compensated.

        It has cancelled them. Or while they were open, it has acted after a timer or an event, or
        has answered some result with the command that has failed.
        """
        before_cut = [one for one in self._kept if one.index < self._cut]
        awaited = _awaited(replayed)
        reactions = [one for one in before_cut if one.failure and one.completion in awaited]
        if not isinstance(replayed, AwaitPoint) and replayed is not Continuation.ON:
            # The code waits for a step, and SDKs do not say for which.
            reactions = [one for one in before_cut if one.failure and not one.handler]
        results = sorted(one.result for one in before_cut if one.result)
        events = [at for at, entry in enumerate(self._entries) if entry.kind in _FROM_OUTSIDE]
        moved_on_at = max(
            _last_before(results, reactions), _last_before(events, self._with_effects(before_cut))
        )
        signals = (one.meaning for one in before_cut if isinstance(one.meaning, does.SendSignal))
        cancelled = {one.invocation for one in signals if one.signal == _CANCEL}
        return frozenset(
            one.index
            for one in unfinished
            if one.completion not in awaited
            and self._effect(one) not in self._terms.repeat
            and (one.index < moved_on_at or one.callee in cancelled)
        )

    def _ignores(self, replayed: Replayed) -> Generator[Sequence[Entry], Replayed, bool]:
        """Whether the code reaches the recorded output without the failures that are dropped."""
        failures = [one for one in self._kept if one.failure and self._is_open(one)]
        has_output = any(one.kind == MessageType.OUTPUT_COMMAND for one in self._later)
        is_waiting = not _awaited(replayed).isdisjoint(one.completion for one in failures)
        if self._is_rewound or is_waiting or not has_output:
            return False
        withheld = {*(one.result for one in failures), *self._cancellations}
        rest = (at for at in range(self._cut, len(self._entries)) if at not in withheld)
        # Without an output, None says that the code has reached a step without a result.
        has_open_step = any(not one.handler and self._is_open(one) for one in failures)
        if has_open_step and replayed is None:
            return False
        return (yield from self._replay(rest)) is None

    def _replay(self, behind_cut: Iterable[int]) -> _Replays:
        entries = self._entries
        replayed = yield (*entries[: self._cut], *map(entries.__getitem__, sorted(behind_cut)))
        if isinstance(replayed, ReplaySkipped):
            raise RetryRefused(f"cannot be continued, because {replayed.reason}: restart it")
        if isinstance(replayed, Mismatch) and replayed.may_pass:
            reason = replayed.detail or replayed
            raise RetryRefused(f"cannot be checked against the newest code ({reason}): try again")
        return replayed

    def _kept_behind_cut(self, abandoned: frozenset[int]) -> list[int]:
        indexes: list[int | None] = [*self._signals]
        for one in self._kept:
            is_dropped = (one.failure and one.index not in abandoned) or one.index in self._timers
            indexes += (one.index, one.callee_index, None if is_dropped else one.result)
        return [index for index in indexes if index and index >= self._cut]

    def _is_open(self, one: RecordedCommand) -> bool:
        """Whether the command lacks its result once the failures behind the cut are dropped."""
        if one.result is None or one.index in self._timers:
            return one.completion is not None
        return one.failure is not None and one.result >= self._cut

    def _with_effects(self, commands: list[RecordedCommand]) -> list[RecordedCommand]:
        return [one for one in commands if self._effect(one) is not None]

    def _effect(self, command: RecordedCommand) -> str | None:
        return effect_of(command, self._journal.target)

    def _command(self, terms: RetryTerms) -> str:
        return retry_command(self._journal.invocation, terms)


def effect_of(command: RecordedCommand, target: Target) -> str | None:
    """The name of a command whose effect a retry cannot take back. None for any other."""
    match command.meaning:
        case does.Call():
            return command.handler
        case does.SendSignal(signal=signal):
            return None if signal == _CANCEL else "(signal)"
        case does.CompletePromise():
            return "(promise)"
        case does.SetState() | does.ClearState() | does.ClearAllState():
            return "(state)" if target.kind.is_exclusive else None
        case _:
            is_step = command.kind == MessageType.RUN_COMMAND
            return (command.name or "(unnamed)") if is_step else None


class CallerReactions:
    """What a caller has done after each of its calls has failed. Raises MalformedMessage."""

    def __init__(self, journal: Journal, codec: JournalCodec) -> None:
        commands = recorded_commands(codec, journal.entries)
        end = _output_index(commands) or len(journal.entries)
        effects = ((effect_of(one, journal.target), one.index) for one in commands)
        self._last = {name: index for name, index in effects if name is not None}
        events = [at for at, entry in enumerate(journal.entries) if entry.kind in _FROM_OUTSIDE]
        self._since: dict[RawInvocationId, int] = {}
        self._answered = {one.callee for one in commands if one.result}
        for one in commands:
            if one.callee is not None and one.completion is not None:
                # Before its answer, a timer or an event may have made the caller give up on it.
                following = events[(at := bisect_right(events, one.index)) : at + 1]
                self._since[one.callee] = min((one.result or end, *following))

    def is_known(self, callee: RawInvocationId, *, has_ended: bool) -> bool:
        """Whether the journal shows all that the caller does about this call's failure."""
        return callee in self._since and (has_ended or callee not in self._answered)

    def unnamed(self, callee: RawInvocationId, terms: RetryTerms) -> list[str]:
        """The caller's effects that may undo the work around this call, and are not kept."""
        since = self._since.get(callee)
        later = (name for name, index in self._last.items() if since and index > since)
        return [name[:NAME_CHARACTERS_MAX] for name in later if name not in terms.keep][:NAMES_MAX]


def _output_index(commands: list[RecordedCommand]) -> int | None:
    return next((one.index for one in commands if one.kind == MessageType.OUTPUT_COMMAND), None)


def _awaited(replayed: Replayed) -> set[int]:
    leaves = notifications(replayed) if isinstance(replayed, AwaitPoint) else ()
    return {leaf.number for leaf in leaves if isinstance(leaf, CompletionId)}


def _last_before(indexes: list[int], commands: list[RecordedCommand]) -> int:
    """The last of the indexes that one of the commands follows, or 0."""
    return max((at for at in indexes if commands and at < commands[-1].index), default=0)


def _timer_name(timer: RecordedCommand) -> str:
    return timer.name or "(timer)"


def _listed(counts: Counter[str]) -> str:
    shown = [f"{_shown(name)} ({count})" for name, count in list(counts.items())[:NAMES_MAX]]
    return ", ".join(shown) + (" and more" if len(counts) > NAMES_MAX else "")


def _shown(name: str) -> str:
    return repr(name[:NAME_CHARACTERS_MAX])
