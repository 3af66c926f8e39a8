"""Reads from a caller's journal what it has done after a callee's failure.

That may have undone the work around the call. Used by `roles.admin.replay.retry_planner`.
"""

from __future__ import annotations

from bisect import bisect_right

from restate_node.protocol.invocation.failed_run import FROM_OUTSIDE, effect_of
from restate_node.protocol.invocation.recorded_commands import RecordedCommand, recorded_commands
from restate_node.protocol.partition.apply_context import JournalCodec
from restate_node.protocol.partition.commands.calls import resolve
from restate_node.types.execution.invocations import RawInvocationId
from restate_node.types.execution.journal import MessageType
from restate_node.types.execution.journal_commands import Attach
from restate_node.types.execution.replays import Journal
from restate_node.types.execution.retries import RetryTerms


class CallerReactions:
    """What a caller has done after each of its calls has failed. Raises MalformedMessage."""

    def __init__(self, journal: Journal, codec: JournalCodec) -> None:
        commands = recorded_commands(codec, journal.entries)
        outputs = (one.index for one in commands if one.kind == MessageType.OUTPUT_COMMAND)
        end = next(outputs, len(journal.entries))
        effects = ((effect_of(one, journal.target), one.index) for one in commands)
        self._last = {name: index for name, index in effects if name is not None}
        events = [at for at, entry in enumerate(journal.entries) if entry.kind in FROM_OUTSIDE]
        self._since: dict[RawInvocationId, int] = {}
        awaited = [(callee, one) for one in commands if (callee := _awaited_by(one))]
        self._answered = {callee for callee, one in awaited if one.result}
        for callee, one in awaited:
            # Before its answer, a timer or an event may have made the caller give up on it.
            following = events[(at := bisect_right(events, one.index)) : at + 1]
            self._since.setdefault(callee, min((one.result or end, *following)))

    def has_awaited(self, callee: RawInvocationId) -> bool:
        """Whether the caller has asked for the outcome, by a call or by an attach."""
        return callee in self._since

    def is_known(self, callee: RawInvocationId, *, has_ended: bool) -> bool:
        """Whether the journal shows all that the caller does about this call's failure."""
        return callee in self._since and (has_ended or callee not in self._answered)

    def unnamed(self, callee: RawInvocationId, terms: RetryTerms) -> list[str]:
        """The caller's effects that may undo the work around this call, and are not kept."""
        since = self._since.get(callee)
        later = (name for name, index in self._last.items() if since and index > since)
        return [name for name in later if name not in terms.keep]


def _awaited_by(command: RecordedCommand) -> RawInvocationId | None:
    if isinstance(command.meaning, Attach):
        return resolve(command.meaning.other)
    return command.callee if command.completion is not None else None
