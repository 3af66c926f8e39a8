"""Decides whether the attempt after a failure really gets further than those before it.

New entries do not prove that. A handler with *explicit recovery*, such as one of a session object,
ignores its journal: each attempt starts over, and adds the same commands again. Neither the
manifest nor a message announces this, but the completion ids show it:

    journal                        set, run 1, run 2
    a replay continues with        run 3      the next id
    a start over continues with    run 7      it has not read the ids, and skips two per command

Only a call takes two ids. So in a journal that has nothing but calls, both continue with the same
id. There only a session object counts as starting over: any other handler may be polling.

Reading and writing state is no progress: it has no id, so it does not tell the two apart. Nor is
the failure of a step that was open: a start over begins by failing those.

Driven by `roles.worker.invoker.failures`.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum, auto
from typing import Final, Protocol

from restate_node.types.execution.invocations import Outcome, Success
from restate_node.types.execution.journal import Entry, MessageType, is_command

IDS_PER_COMMAND_MAX: Final = 2
_EAGER_READS: Final = (
    MessageType.GET_EAGER_STATE_COMMAND,
    MessageType.GET_EAGER_STATE_KEYS_COMMAND,
)
"""The eager reads of state. SDKs spend a completion id on each, and do not send that id."""


class EntryCodec(Protocol):
    """Decodes entries that were checked before."""

    def completions(self, entry: Entry) -> tuple[int, ...]: ...

    def outcome(self, entry: Entry) -> Outcome | None: ...


class ProgressStatus(Enum):
    """Whether the entries of an attempt show that its handler advances or starts over."""

    UNKNOWN = auto()
    ADVANCES = auto()
    """The attempt has ended a step with a result, or begun a further step, call or wait."""
    STARTS_OVER = auto()


class ProgressTracker:
    """Watches the new entries of an attempt to tell whether the handler advances or starts over."""

    def __init__(self, journal: Sequence[Entry], codec: EntryCodec, *, is_session: bool) -> None:
        self.course = ProgressStatus.UNKNOWN
        self._codec = codec
        commands = [entry for entry in journal[1:] if is_command(entry.kind)]
        self._id_of_start_over = IDS_PER_COMMAND_MAX * len(commands) + 1
        has_only_calls = all(entry.kind == MessageType.CALL_COMMAND for entry in commands)
        self._may_start_over = not has_only_calls or (is_session and bool(commands))

    def add(self, entry: Entry) -> None:
        """Record that the attempt has added this entry to the journal."""
        if self.course is not ProgressStatus.UNKNOWN:
            return
        if entry.kind == MessageType.RUN_COMPLETION:
            if isinstance(self._codec.outcome(entry), Success):
                self.course = ProgressStatus.ADVANCES
        elif entry.kind in _EAGER_READS:
            self._id_of_start_over += 1
        elif ids := self._codec.completions(entry):
            starts_over = min(ids) == self._id_of_start_over and self._may_start_over
            self.course = ProgressStatus.STARTS_OVER if starts_over else ProgressStatus.ADVANCES
