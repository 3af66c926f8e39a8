"""Chooses the state that an attempt gets at its start, if its handler does not name any.

A small object is sent whole. Of a large one nothing is sent, and the SDK asks for what the handler
reads. The SDK records a read as eager if it had the value, and as lazy if it had to ask. Older SDKs
fail a replay in which that differs, so the reads in the journal come before the size:

    the journal has       the attempt gets
    no read               all or nothing, by the size
    only eager reads      all
    a lazy read           the entries that were read only eagerly

Driven by `roles.worker.invoker.run_journal`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from enum import Enum, auto
from typing import Final

from restate_node.types.execution.attempts import MalformedMessage
from restate_node.types.execution.journal import Entry, MessageType

ENTRY_BYTES_MIN: Final = 256
"""The least size that a state entry counts for: sending a tiny one takes as long."""

_EAGER: Final = (MessageType.GET_EAGER_STATE_COMMAND, MessageType.GET_EAGER_STATE_KEYS_COMMAND)
_LAZY: Final = (MessageType.GET_LAZY_STATE_COMMAND, MessageType.GET_LAZY_STATE_KEYS_COMMAND)
_READS: Final = frozenset((*_EAGER, *_LAZY))


class PreloadMode(Enum):
    """Which state an attempt gets at its start, unless that is a list of names."""

    ALL = auto()
    BY_SIZE = auto()


def preload_for(
    journal: Iterable[Entry], name_of: Callable[[Entry], str]
) -> PreloadMode | tuple[str, ...]:
    """Choose the state to preload, so that a replay makes the same reads as this journal."""
    reads = [entry for entry in journal if entry.kind in _READS]
    if not any(entry.kind in _LAZY for entry in reads):
        return PreloadMode.ALL if reads else PreloadMode.BY_SIZE

    def names(kind: MessageType) -> set[str]:
        return {name_of(entry) for entry in reads if entry.kind == kind}

    try:
        eager = names(MessageType.GET_EAGER_STATE_COMMAND)
    except MalformedMessage:  # Data up to format 9 has unchecked eager reads.
        return PreloadMode.ALL
    return tuple(sorted(eager and eager - names(MessageType.GET_LAZY_STATE_COMMAND)))
